//! The controller's side of the connection to a client.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::{Context, Result, bail};

use super::protocol::{Event, Order};
use crate::lab::Program;

/// A client and all events it has reported.
#[derive(Debug)]
pub struct Link {
    id: usize,
    orders: UnixStream,
    told: Arc<Mutex<Told>>,
    program: Option<Program>,
}

#[derive(Debug, Default)]
struct Told {
    events: Vec<Event>,
    view: Vec<u32>,
    failure: Option<String>,
}

impl Told {
    fn take(&mut self, event: Event) {
        match &event {
            Event::View { members, .. } => self.view.clone_from(members),
            Event::Ended => self.view.clear(),
            Event::Failed { text } => self.failure = Some(text.clone()),
            _ => {}
        }
        self.events.push(event);
    }
}

impl Link {
    /// Number of the host.
    #[must_use]
    pub fn id(&self) -> usize {
        self.id
    }

    /// Keeps the program running as long as the link exists.
    pub(super) fn keep(&mut self, program: Program) {
        self.program = Some(program);
    }

    pub(super) fn order(&mut self, order: &Order) -> Result<()> {
        let mut line = serde_json::to_vec(order)?;
        line.push(b'\n');
        let written = self.orders.write_all(&line);
        written.with_context(|| format!("the client on n{} is gone", self.id))
    }

    /// Number of reported events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.told().events.len()
    }

    /// Whether there are no events yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Events starting at this index.
    ///
    /// # Errors
    /// If the client has failed.
    pub fn since(&self, from: usize) -> Result<Vec<Event>> {
        let told = self.told();
        if let Some(text) = &told.failure {
            bail!("the client on n{}: {text}", self.id);
        }
        Ok(told.events[from..].to_vec())
    }

    /// All events.
    #[must_use]
    pub fn all(&self) -> Vec<Event> {
        self.told().events.clone()
    }

    /// Nodes that are currently in the group; empty while the client is not a member.
    ///
    /// # Errors
    /// If the client has failed.
    pub fn view(&self) -> Result<Vec<u32>> {
        let told = self.told();
        if let Some(text) = &told.failure {
            bail!("the client on n{}: {text}", self.id);
        }
        Ok(told.view.clone())
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts connections of clients; each is returned once it has identified itself.
pub(super) fn listen(socket: &Path) -> Result<Receiver<Link>> {
    let listener = UnixListener::bind(socket)
        .with_context(|| format!("cannot listen at {}", socket.display()))?;
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let sender = sender.clone();
            thread::spawn(move || read_events(stream, &sender));
        }
    });
    Ok(receiver)
}

/// Reads the events of a client. If the receiver is gone, they are ignored.
fn read_events(stream: UnixStream, sender: &Sender<Link>) {
    let Ok(orders) = stream.try_clone() else {
        return;
    };
    let mut orders = Some(orders);
    let told = Arc::new(Mutex::new(Told::default()));
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        match (serde_json::from_str(&line), orders.take()) {
            (Ok(Event::Hello { id }), Some(orders)) => {
                let link = Link {
                    id,
                    orders,
                    told: Arc::clone(&told),
                    program: None,
                };
                drop(sender.send(link));
            }
            (Ok(event), _) => {
                told.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .take(event);
            }
            (Err(_), _) => break,
        }
    }
}

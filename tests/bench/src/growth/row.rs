//! How a row of the report is described.

use anyhow::Result;
use serde::Serialize;

use super::stage::Stage;

/// What the two figures of a row differ in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "compares", rename_all = "lowercase")]
pub(super) enum Contrast {
    /// The small and the large cluster.
    Clusters {
        /// Whether the job itself is larger there, as a backup is.
        job_grows: bool,
    },
    /// Two amounts of something that is no part of the job, both on the large cluster. Scripts have it in `$AMOUNT`.
    Loads { amounts: [usize; 2] },
}

/// A job, as scripts that can use the functions of `prelude.sh`.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The subcommand or route. What follows a comma tells several rows of one apart.
    pub(super) name: &'static str,
    pub(super) contrast: Contrast,
    pub(super) host: usize,
    /// Brings the cluster into the state that each run begins in, so that any row can be run alone.
    pub(super) needs: fn(&Stage) -> Result<()>,
    /// The variables that this sets are passed on to the other two.
    pub(super) before: String,
    /// Where that runs, if not on the same host.
    pub(super) host_before: Option<usize>,
    /// The only script that is measured.
    pub(super) script: String,
    pub(super) after: String,
    /// Whether the memory is that of the API's server.
    pub(super) is_route: bool,
    /// Whether it takes too long to be repeated.
    pub(super) is_slow: bool,
    /// Whether the members save `$AMOUNT` files a second meanwhile.
    pub(super) has_writers: bool,
}

/// The subcommand or route in the name of a row.
pub(super) fn subject(name: &str) -> &str {
    name.split_once(',').map_or(name, |(subject, _)| subject)
}

/// A row that runs a script.
pub(super) fn script(name: &'static str, script: &str) -> Row {
    Row {
        name,
        contrast: Contrast::Clusters { job_grows: false },
        host: 1,
        needs: Stage::without_spare,
        before: String::new(),
        host_before: None,
        script: script.to_owned(),
        after: String::new(),
        is_route: false,
        is_slow: false,
        has_writers: false,
    }
}

/// A row that runs the subcommand in its name.
pub(super) fn command(name: &'static str, arguments: &str) -> Row {
    script(name, &format!("{} {arguments}", subject(name)))
}

/// A row that passes the route in its name to a function of the prelude. A `{part}` of the path is a variable.
pub(super) fn call(function: &str, name: &'static str, parameters: &str) -> Row {
    let route = subject(name).replace('{', "${");
    Row {
        is_route: true,
        ..script(name, &format!("{function} {route} {parameters}"))
    }
}

/// A row that calls the route in its name as root.
pub(super) fn route(name: &'static str, parameters: &str) -> Row {
    call("api", name, parameters)
}

impl Row {
    /// Says that the job itself grows with the tree or the history.
    pub(super) fn grows(mut self) -> Self {
        self.contrast = Contrast::Clusters { job_grows: true };
        self.slow()
    }

    pub(super) fn loads(mut self, light: usize, heavy: usize) -> Self {
        let amounts = [light, heavy];
        self.contrast = Contrast::Loads { amounts };
        self.slow()
    }

    pub(super) fn slow(mut self) -> Self {
        self.is_slow = true;
        self
    }

    pub(super) fn with_writers(mut self) -> Self {
        self.has_writers = true;
        self
    }

    pub(super) fn on(mut self, host: usize) -> Self {
        self.host = host;
        self
    }

    pub(super) fn needs(mut self, state: fn(&Stage) -> Result<()>) -> Self {
        self.needs = state;
        self
    }

    pub(super) fn before(mut self, script: &str) -> Self {
        script.clone_into(&mut self.before);
        self
    }

    pub(super) fn before_on(mut self, host: usize, script: &str) -> Self {
        self.host_before = Some(host);
        self.before(script)
    }

    pub(super) fn after(mut self, script: &str) -> Self {
        script.clone_into(&mut self.after);
        self
    }
}

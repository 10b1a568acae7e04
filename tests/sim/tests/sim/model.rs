//! A model of confirmation and lineage on three nodes, checked exhaustively: an answered change is in
//! the tree of every later majority.
//!
//! 1. Any majority can synchronize at any time. They leave their sessions, in which the others go on,
//!    and take the tree with the highest term and version.
//! 2. Each stores a promise above all of theirs. Once a majority has, each stores that as its term,
//!    and only then do its acknowledgements count.
//! 3. Changes are delivered in one order, to each member up to any point.
//! 4. A change is answered once a majority has stored it under that term.
//!
//! A crash needs no action of its own: the node takes no more steps in its session, and offers what it
//! has stored at the next synchronization. Otherwise it may offer all that was delivered to it. Nor does a
//! minority, which is one node that keeps its tree. The changes of a session are sent at its start,
//! which allows everything that a later time would.

use stateright::{Checker, HasDiscoveries, Model, Property};

const NODES: usize = 3;
/// The property looks at one more: a change is left on one node, overtaken, and meets the others again.
const SESSIONS: usize = 2;
const CHANGES: u8 = 2;

const KEPT: &str = "an answered change is in the tree of every later majority";
const ANSWERED: &str = "all changes are answered, in the last session";

/// A set of nodes, or of changes, as bits.
type Set = u8;

fn nodes_in(set: Set) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |node| set & 1 << node != 0)
}

fn is_majority(set: Set) -> bool {
    2 * nodes_in(set).count() > NODES
}

fn majorities() -> impl Iterator<Item = Set> {
    (1..1 << NODES).filter(|set| is_majority(*set))
}

/// The protocol, or one with a part taken out.
#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Whole,
    AnswerOnDelivery,
    HighestVersionWins,
    NoPromise,
}

/// A tree with its lineage. Its version is the number of its changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Tree {
    term: u8,
    changes: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Node {
    stored: Tree,
    promised: u8,
    session: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Session {
    /// The tree that won the synchronization.
    base: Tree,
    /// 0 if it has no members.
    term: u8,
    promises: Set,
    /// The changes that were sent, which are ordered by their numbers.
    sent: Set,
    /// What each member has stored under the term.
    acknowledged: [Set; NODES],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct State {
    nodes: [Node; NODES],
    sessions: [Session; SESSIONS],
    started: usize,
    sent: u8,
    answered: Set,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Synchronize {
        members: Set,
        winner: Tree,
        sends: u8,
    },
    Promise {
        node: usize,
    },
    Store {
        node: usize,
        tree: Tree,
    },
}

impl State {
    /// Makes states equal that differ only in what cannot matter any more.
    fn normalize(&mut self) {
        for (at, session) in self.sessions.iter_mut().enumerate() {
            if self.nodes.iter().all(|node| node.session != Some(at)) {
                *session = Session::default();
            }
            for changes in &mut session.acknowledged {
                *changes &= !self.answered;
            }
        }
    }
}

impl Protocol {
    /// The trees that a node can have in memory.
    fn delivered(self, state: &State, node: usize) -> Vec<Tree> {
        let Some(session) = state.nodes[node].session.map(|at| &state.sessions[at]) else {
            return Vec::new();
        };
        let is_promised = is_majority(session.promises) && session.promises & 1 << node != 0;
        let entered = (is_promised || self == Self::NoPromise).then_some(session.term);
        let prefixes =
            (0..=CHANGES).map(|end| session.base.changes | session.sent & ((1 << end) - 1));
        let mut trees: Vec<_> = prefixes
            .flat_map(|changes| {
                let terms = [session.base.term].into_iter().chain(entered);
                terms.map(move |term| Tree { term, changes })
            })
            .collect();
        // Within a session, a node does not go back behind what it has stored.
        let stored = state.nodes[node].stored;
        trees.retain(|tree| self.rank(*tree) >= self.rank(stored));
        trees.sort_unstable();
        trees.dedup();
        if Some(stored.term) == entered {
            trees.retain(|tree| tree.term == stored.term);
        }
        trees
    }

    fn rank(self, tree: Tree) -> (u8, u32) {
        let term = if self == Self::HighestVersionWins {
            0
        } else {
            tree.term
        };
        (term, tree.changes.count_ones())
    }

    /// The trees that can win a synchronization of these nodes.
    fn winners(self, state: &State, members: Set) -> Vec<Tree> {
        let stored = || nodes_in(members).map(|node| state.nodes[node].stored);
        let least = stored().map(|tree| self.rank(tree)).max();
        let delivered = nodes_in(members).flat_map(|node| self.delivered(state, node));
        let mut trees: Vec<_> = stored().chain(delivered).collect();
        trees.retain(|tree| Some(self.rank(*tree)) >= least);
        trees.sort_unstable();
        trees.dedup();
        trees
    }

    fn synchronize(self, state: &mut State, members: Set, base: Tree, sends: u8) {
        let highest = nodes_in(members).map(|node| match self {
            Self::NoPromise => state.nodes[node].stored.term.max(base.term),
            _ => state.nodes[node].promised,
        });
        let term = highest.max().unwrap_or(0) + 1;
        let sent = ((1 << sends) - 1) << state.sent;
        state.sent += sends;
        if self == Self::AnswerOnDelivery {
            state.answered |= sent;
        }
        state.sessions[state.started] = Session {
            base,
            term,
            sent,
            ..Session::default()
        };
        for node in nodes_in(members) {
            state.nodes[node].session = Some(state.started);
        }
        state.started += 1;
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // At first all nodes are alike.
        let is_new = |members: &Set| state.started > 0 || (members + 1).is_power_of_two();
        for members in majorities()
            .filter(is_new)
            .filter(|_| state.started < SESSIONS)
        {
            for winner in self.winners(state, members) {
                let counts = 0..=CHANGES - state.sent;
                actions.extend(counts.map(|sends| Action::Synchronize {
                    members,
                    winner,
                    sends,
                }));
            }
        }
        for node in 0..NODES {
            if *self != Self::NoPromise {
                actions.push(Action::Promise { node });
            }
            let trees = self.delivered(state, node).into_iter();
            actions.extend(trees.map(|tree| Action::Store { node, tree }));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        match action {
            Action::Synchronize {
                members,
                winner,
                sends,
            } => self.synchronize(&mut state, members, winner, sends),
            Action::Promise { node } => {
                let session = &mut state.sessions[state.nodes[node].session?];
                state.nodes[node].promised = session.term;
                session.promises |= 1 << node;
            }
            Action::Store { node, tree } => {
                state.nodes[node].stored = tree;
                let session = &mut state.sessions[state.nodes[node].session?];
                if session.term == tree.term {
                    session.acknowledged[node] |= tree.changes;
                }
                // As early as allowed: a later answer promises less.
                for change in (0..CHANGES).map(|change| 1 << change) {
                    let count = session.acknowledged.iter().filter(|it| *it & change != 0);
                    if 2 * count.count() > NODES {
                        state.answered |= change;
                    }
                }
            }
        }
        state.normalize();
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(KEPT, |protocol, state| {
                let mut winners = majorities().flat_map(|set| protocol.winners(state, set));
                state.answered == 0
                    || winners.all(|tree| tree.changes & state.answered == state.answered)
            }),
            Property::<Self>::sometimes(ANSWERED, |_, state| {
                state.answered == (1 << CHANGES) - 1 && state.sessions[SESSIONS - 1].sent != 0
            }),
        ]
    }
}

#[test]
fn answered_changes_are_kept() {
    let checker = Protocol::Whole.checker().spawn_bfs().join();
    checker.assert_properties();
    eprintln!("{} states", checker.unique_state_count());
}

/// Prints the shortest way to a state in which an answered change can be lost.
fn loss(protocol: Protocol) {
    let checker = protocol.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let actions = checker.assert_any_discovery(KEPT).into_actions();
    eprintln!("{actions:?}");
}

#[test]
fn answer_on_delivery_loses_a_change() {
    loss(Protocol::AnswerOnDelivery);
}

#[test]
fn highest_version_loses_a_change() {
    loss(Protocol::HighestVersionWins);
}

#[test]
fn term_without_promise_loses_a_change() {
    loss(Protocol::NoPromise);
}

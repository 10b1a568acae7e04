//! Quorum options that exclude each other.

/// Conflicting options.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Unknown provider.
    #[error("Invalid quorum provider")]
    Provider(String),
    /// The number of votes is not configured.
    #[error("configuration error: nodelist or quorum.expected_votes must be configured!")]
    NoVotes,
    /// `two_node` with a device.
    #[error(
        "configuration error: two_node and quorum device cannot be configured at the same time!"
    )]
    TwoNodeWithDevice,
    /// `two_node` with a tie breaker, which takes precedence.
    #[error("two_node and auto_tie_breaker exclude each other: two_node is disabled")]
    TwoNodeWithTieBreaker,
    /// The tie breaker's node list is empty.
    #[error(
        "auto_tie_breaker_node must be 'lowest', 'highest' or a list of node ids: auto_tie_breaker is disabled"
    )]
    TieBreakerNode,
    /// The smaller half could become quorate after a restart.
    #[error(
        "auto_tie_breaker with an odd number of votes needs wait_for_all: auto_tie_breaker is disabled"
    )]
    OddTieBreaker,
    /// The same, and the intended option is ambiguous.
    #[error(
        "configuration error: auto_tie_breaker & last_man_standing not available in odd sized cluster"
    )]
    OddTieBreakerWithLastMan,
    /// A device with `last_man_standing`.
    #[error("configuration error: quorum.device is not compatible with last_man_standing")]
    DeviceWithLastMan,
    /// A device with a tie breaker.
    #[error("configuration error: quorum.device is not compatible with auto_tie_breaker")]
    DeviceWithTieBreaker,
    /// A device with `allow_downscale`.
    #[error("configuration error: quorum.device is not compatible with allow_downscale")]
    DeviceWithDownscale,
    /// Device votes are missing although expected votes are configured.
    #[error(
        "configuration error: quorum.device.votes must be specified when quorum.expected_votes is set"
    )]
    DeviceVotesWithExpected,
    /// Device votes are missing although nodes have unequal votes.
    #[error(
        "configuration error: quorum.device.votes must be specified when not all nodes votes 1"
    )]
    DeviceVotesUneven,
    /// The device would decide alone.
    #[error("configuration error: quorum.device.votes is too high or expected_votes is too low")]
    DeviceVotesTooHigh,
}

impl Conflict {
    /// How to fix it.
    pub(super) fn hint(&self) -> &'static str {
        match self {
            Self::Provider(_) => "write 'provider: corosync_votequorum'",
            Self::NoVotes => "add a nodelist that contains this node",
            Self::TwoNodeWithDevice => "remove two_node: the device replaces it",
            Self::TwoNodeWithTieBreaker => "remove two_node or auto_tie_breaker",
            Self::TieBreakerNode => "use lowest, highest or node IDs separated by spaces",
            Self::OddTieBreaker => "add 'wait_for_all: 1' or remove auto_tie_breaker",
            Self::OddTieBreakerWithLastMan => "remove auto_tie_breaker or last_man_standing",
            Self::DeviceWithLastMan => "remove last_man_standing",
            Self::DeviceWithTieBreaker => "remove auto_tie_breaker",
            Self::DeviceWithDownscale => "remove allow_downscale",
            Self::DeviceVotesWithExpected => "remove expected_votes",
            Self::DeviceVotesUneven => "add 'votes: NUMBER' to section device",
            Self::DeviceVotesTooHigh => "remove expected_votes, or lower the votes of the device",
        }
    }

    /// The key at fault.
    pub(super) fn key(&self) -> &'static str {
        match self {
            Self::Provider(_) | Self::NoVotes => "quorum.provider",
            Self::TwoNodeWithDevice | Self::TwoNodeWithTieBreaker => "quorum.two_node",
            Self::TieBreakerNode => "quorum.auto_tie_breaker_node",
            Self::OddTieBreaker | Self::OddTieBreakerWithLastMan | Self::DeviceWithTieBreaker => {
                "quorum.auto_tie_breaker"
            }
            Self::DeviceWithLastMan => "quorum.last_man_standing",
            Self::DeviceWithDownscale => "quorum.allow_downscale",
            Self::DeviceVotesWithExpected | Self::DeviceVotesTooHigh => "quorum.expected_votes",
            Self::DeviceVotesUneven => "quorum.device.model",
        }
    }
}

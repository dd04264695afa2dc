//! Mutations (deliberately injected bugs) of the transport. The simulator must detect each of them
//! (`cargo sim-mutants`).

holm_raft_core::mutations! {
    /// A relay sends each frame twice.
    RelayDuplicates,
    /// A relay takes the shortest route even if it leads back to the frame's sender.
    RelaySendsBack,
    /// The replay window is ignored, so a replayed frame is accepted.
    WindowIgnored,
    /// The pause between two dials doubles without a limit.
    DialBackoffUnbounded,
    /// The pause between two handshakes through a relay doubles without a limit.
    RelayBackoffUnbounded,
    /// The delay between dials is eight times too long.
    RedialsTooRare,
    /// Pings are sent at twice their rate.
    PingsTooFrequent,
    /// An unchanged link-state record is refreshed every second.
    RefreshesWithoutBackoff,
    /// A relay session from before the peer's restart still decrypts frames.
    OldSessionAccepted,
    /// A relay session is still used for encryption after the peer has restarted.
    SessionKeptOverARestart,
    /// Each member applies only its own `frame_bytes_max`, to both sent and received frames.
    FrameLimitsMustMatch,
    /// A member dials its own island through the proxy.
    IslandUsesProxy,
    /// A tunnel is requested without the credentials.
    ProxyLoginOmitted,
    /// An HTTP proxy's error response counts as an open tunnel.
    ProxyErrorTakenForTunnel,
    /// An error names the proxy together with its password.
    ProxyErrorShowsPassword,
    /// A peer's restart counts as a second process of that peer.
    RestartTakenForClone,
}

//! `covey ui`.

use clap::Args;

use crate::args::values::times::DurationArg;

/// Operate the cell in a browser, or serve the HTTP API to scripts
///
/// Serves the page and the API (/v1) on 127.0.0.1 with your rights, until you press Ctrl-C. The command opens
/// a one-time link; press Enter for another one. Without a desktop, it prints the link and the ssh command
/// that forwards the port.
///
/// An agent with --http serves the page and the API on its own address, for phones and monitoring. --on-node
/// prints a link or key for that address.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey ui\n  \
    covey ui --domain covey.example.org                the page for your team\n  \
    covey ui --key --port 7412                         for curl -H \"Authorization: Bearer KEY\"\n  \
    covey ui --qr --read-only                          a link for a phone\n  \
    covey ui --on-node --key --read-only --ttl 30d     a key for monitoring")]
pub(crate) struct Ui {
    /// Port on 127.0.0.1 [default: any free one]
    #[arg(long, value_name = "PORT", conflicts_with_all = ["on_node", "qr"])]
    pub(crate) port: Option<u16>,
    /// Allow no changes
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Print a key for scripts instead of a link
    #[arg(long)]
    pub(crate) key: bool,
    /// How long the key or the browser's session lasts; at most 90d
    #[arg(long, value_name = "DURATION", default_value = "12h")]
    pub(crate) ttl: DurationArg,
    /// Print a link that signs a browser in for 30 days, and exit
    #[arg(long, conflicts_with_all = ["port", "read_only", "key", "ttl", "on_node", "qr", "end"])]
    pub(crate) link: bool,
    /// Do not start a browser
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Use the node's own HTTPS address, and exit
    #[arg(long)]
    pub(crate) on_node: bool,
    /// As --on-node, and show the link as a QR code
    #[arg(long, conflicts_with = "key")]
    pub(crate) qr: bool,
    /// Serve the page at this domain through the cell's proxy, or `off`; a change signs all browsers out
    #[arg(long, value_name = "NAME", conflicts_with_all = ["port", "read_only", "key", "ttl", "on_node", "qr", "end"])]
    pub(crate) domain: Option<String>,
    /// Stop your local `covey ui` processes, and revoke your keys on the node
    #[arg(long, conflicts_with_all = ["port", "read_only", "key", "ttl", "on_node", "qr"])]
    pub(crate) end: bool,
}

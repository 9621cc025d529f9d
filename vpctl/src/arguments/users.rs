//! The options of `user`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user; prints the password
    Add {
        /// Name of the user: letters, digits, - and _
        name: String,
        /// Storage limit for uploaded videos in gigabytes; 0: no limit [default: 100, or
        /// `limits.quota_gb` of the web app's settings]
        #[arg(long, value_name = "GB")]
        quota_gb: Option<u64>,
        /// Delete each video this many days after it is done [default: never]
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u64>,
        /// Make the user an administrator, who sees the cluster page in the web app
        #[arg(long)]
        admin: bool,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
    },
    /// Give a user a new password; prints it
    ///
    /// This ends the user's sessions, tokens, share links and stream keys
    Password {
        /// Name of the user
        name: String,
        /// Keep the share links and stream keys
        #[arg(long)]
        keep_links: bool,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
    },
    /// Change a user's storage limit, retention, rights or OpenID identity; the password stays
    Set {
        /// Name of the user, or `shared` for videos without an owner
        name: String,
        /// Storage limit for uploaded videos in gigabytes; 0: no limit
        #[arg(long, value_name = "GB")]
        #[arg(required_unless_present_any = ["keep_days", "admin", "openid"])]
        quota_gb: Option<u64>,
        /// Delete each video this many days after it is done; 0: never
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u64>,
        /// Whether the user is an administrator, who sees the cluster page in the web app
        #[arg(long, value_name = "BOOL")]
        admin: Option<bool>,
        /// Let this OpenID identity sign in as the user; the web app logs the identity of a refused
        /// sign-in
        #[arg(long, value_name = "'ISSUER SUBJECT'")]
        openid: Option<String>,
    },
    /// Create an API token for scripts, with the permissions of this user
    ///
    /// The web app lists and revokes tokens
    Token {
        /// Name of the user
        name: String,
        /// Purpose of the token
        #[arg(long = "for", value_name = "TEXT", default_value = "vpctl")]
        purpose: String,
        /// Days until the token expires
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=365))]
        days: u64,
    },
    /// List the users
    List,
    /// Remove a user: ends sessions, tokens, links and streams; nobody else gets the name
    Remove {
        /// Name of the user
        name: String,
        /// Also delete the user's videos
        #[arg(long)]
        delete_videos: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Undo a removal: the user can sign in again and has the remaining videos
    Restore {
        /// Name of the user
        name: String,
    },
}

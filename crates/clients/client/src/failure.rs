//! The ways in which a command fails, with their exit codes.

/// A failure. Its text gives the cause and, if there is one, the next step.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The command line, or a file that it names, is wrong.
    #[error("{0}")]
    Usage(String),
    /// Another connection may succeed.
    #[error("{0}")]
    Connection(String),
    /// The broker does not speak this version of MQTT.
    #[error("{0}")]
    Version(String),
    /// A password or a permission is missing.
    #[error("{0}")]
    Denied(String),
    /// Another connection would not help.
    #[error("{0}")]
    Fatal(String),
    #[error("timed out: the limit of -W has passed")]
    TimedOut,
    #[error("interrupted")]
    Interrupted,
}

impl Failure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Connection(_) | Self::Version(_) | Self::Fatal(_) => 1,
            Self::Usage(_) => 2,
            Self::Denied(_) => 5,
            // Scripts written for mosquitto_sub expect this code.
            Self::TimedOut => 27,
            Self::Interrupted => 130,
        }
    }
}

//! The programs in `tests/clients/devices/field`, one for each client library.
//!
//! Each takes `SCHEME HOST PORT CLIENT_ID QOS`, trusts `cert.pem`, and resumes a session of MQTT 3.1.1
//! with a keep alive of 60 s. It prints the number in each message that it gets. Every five seconds,
//! it publishes the next number to `readings/CLIENT_ID`. The library reconnects by itself.

use std::process::Command;

use anyhow::Result;

use crate::programs::{installed, root};

#[derive(Clone, Copy)]
pub(super) enum Library {
    Paho,
    MqttJs,
    Umqtt,
}

impl Library {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Paho => "Paho",
            Self::MqttJs => "MQTT.js",
            Self::Umqtt => "umqtt",
        }
    }

    /// The command of its program, without the arguments.
    pub(super) fn command(self) -> Result<Command> {
        let (interpreter, program) = match self {
            Self::Paho => ("paho", "with_paho.py"),
            Self::MqttJs => ("node", "with_mqttjs.js"),
            Self::Umqtt => ("micropython", "with_umqtt.py"),
        };
        let mut command = Command::new(installed(interpreter)?);
        command.arg(root().join("tests/clients/devices/field").join(program));
        command.env("NODE_PATH", installed("mqttjs")?.with_file_name(""));
        command.env("MICROPYPATH", installed("umqtt")?.with_file_name(""));
        Ok(command)
    }
}

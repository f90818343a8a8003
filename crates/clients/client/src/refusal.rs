//! Explains the reason codes of a broker, and decides whether another connection may help.

use mqtt_codec::{ConnAck, Connect, Disconnect, ReasonCode};

use crate::failure::Failure;
use crate::net::Target;

pub(crate) fn of_connect(target: &Target, connect: &Connect, ack: &ConnAck) -> Failure {
    let code = ack.reason_code;
    let is_login = matches!(
        code,
        ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized
    );
    let step = match (&connect.username, &connect.password) {
        _ if !is_login => next_step(code),
        (None, None) => "Log in with -u and -P or --password-file",
        (Some(_), None) => "Give the password with -P, --password-file or FLOTILLA_MQTT_PASSWORD",
        _ => "Check the user name and the password; `flotilla ctl refusals` shows the cause",
    };
    let reason = describe(code, ack.properties.reason_string.as_deref(), step);
    classify(code, format!("{target} refused the connection: {reason}"))
}

pub(crate) fn of_disconnect(target: &Target, disconnect: &Disconnect) -> Failure {
    let code = disconnect.reason_code;
    let step = match code {
        // The cause may be a rule, a ban, a changed password or the end of anonymous access.
        ReasonCode::NotAuthorized => "`flotilla ctl refusals` shows the details",
        _ => next_step(code),
    };
    let reason = describe(code, disconnect.reason_string.as_deref(), step);
    classify(code, format!("{target} ended the connection: {reason}"))
}

/// The refusal of a message or a subscription, which is never sent again.
pub(crate) fn of_request(request: &str, code: ReasonCode, detail: Option<&str>) -> Failure {
    let text = format!(
        "the broker refused {request}: {}",
        describe(code, detail, next_step(code))
    );
    match code {
        ReasonCode::NotAuthorized => Failure::Denied(text),
        _ => Failure::Fatal(text),
    }
}

fn classify(code: ReasonCode, text: String) -> Failure {
    use ReasonCode::*;
    match code {
        BadUserNameOrPassword | NotAuthorized | Banned => Failure::Denied(text),
        UnsupportedProtocolVersion => Failure::Version(text),
        Success
        | UnspecifiedError
        | ImplementationSpecificError
        | ServerUnavailable
        | ServerBusy
        | ServerShuttingDown
        | KeepAliveTimeout
        | MessageRateTooHigh
        | QuotaExceeded
        | UseAnotherServer
        | ServerMoved
        | ConnectionRateExceeded
        | MaximumConnectTime => Failure::Connection(text),
        _ => Failure::Fatal(text),
    }
}

fn next_step(code: ReasonCode) -> &'static str {
    use ReasonCode::*;
    match code {
        NotAuthorized => "Check the access rules; `flotilla ctl refusals` shows the cause",
        Banned => "`flotilla ctl bans` shows the reason and the end of the ban",
        UnsupportedProtocolVersion => "Choose another version with -V",
        ClientIdentifierNotValid => "Choose another client id with -i",
        SessionTakenOver => "Another client has the same id: give each its own with -i",
        PacketTooLarge => "Send less, or raise the broker's limit",
        QoSNotSupported => "Lower -q or --will-qos",
        RetainNotSupported => "Leave out -r and --will-retain",
        PayloadFormatInvalid => "Send UTF-8, or leave out payload-format-indicator",
        QuotaExceeded | MessageRateTooHigh | ConnectionRateExceeded => "Check the broker's limits",
        Success | ServerShuttingDown | ServerUnavailable | ServerBusy | UseAnotherServer | ServerMoved
        | AdministrativeAction => "",
        _ => "Look for the cause in the broker's log",
    }
}

/// The code in words, the broker's own text, and the next step.
pub fn describe(code: ReasonCode, detail: Option<&str>, step: &str) -> String {
    let mut words = String::new();
    for letter in format!("{code:?}").replace("QoS", "Qos").chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    let mut text = format!("{words} (0x{:02X})", code.code());
    if let Some(detail) = detail.filter(|detail| *detail != words) {
        text = format!("{text}: {detail}");
    }
    if step.is_empty() {
        text
    } else {
        format!("{text}. {step}")
    }
}

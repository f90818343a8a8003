//! The settings and files that nodes compare, each as a digest and a text for operators.

use std::path::Path;

use broker::config::{Config, Key, Mark, SectionReference};
use cluster::proto::SharedSetting;
use toml::{Table, Value};

use super::draft::Target;
use super::keys;
use super::show::tables;

/// The bits that the digest of a secret keeps. Too many secrets share them to tell which it is.
const SECRET_BITS: u32 = 0xffff;
/// The characters of a value that are shown.
const SHOWN_MAX: usize = 200;

/// All keys that are not for one node and do not have their defaults. Reads their files, and
/// blocks. The keys in `fixed_limits` count even with their defaults, since they would grow
/// otherwise.
pub(crate) fn shared_values(config: &Config, fixed_limits: &[&str]) -> Vec<SharedSetting> {
    let effective = Table::try_from(config).unwrap_or_default();
    let mut shared = Vec::new();
    for (section, target, values) in tables(&effective) {
        // The number of shards may be left unset, and a node with another one cannot join.
        let is_compared = |key: &&Key| !key.is(Mark::PerNode) && key.name != "shards";
        for key in section.keys.iter().filter(is_compared) {
            let Some(value) = values.get(key.name) else {
                continue;
            };
            let is_fixed = section.name == "limits" && fixed_limits.contains(&key.name);
            if key.default == Some(value.to_string()) && !is_fixed {
                continue;
            }
            let (shown, digest) = if key.is_path() {
                of_files(key, value)
            } else {
                of_value(section, key, value)
            };
            shared.push(SharedSetting {
                key: format!("{}.{}", block_name(section, target, values), key.name),
                shown,
                digest: digest.into(),
            });
        }
    }
    shared
}

/// Blocks go by their names, since nodes may have them in another order.
fn block_name(section: &SectionReference, target: Target<'_>, values: &Table) -> String {
    let name = match target {
        Target::Section(name) => return name.to_owned(),
        Target::Integration(name) => Some(name),
        Target::Listener(_) | Target::Stream(_) => values.get("name").and_then(Value::as_str),
    };
    format!("{}.{}", section.name, name.unwrap_or_default())
}

fn of_value(section: &SectionReference, key: &Key, value: &Value) -> (String, u32) {
    let mut shown = match key.name {
        // Some targets of integrations take their key in the body.
        "body" => "***".to_owned(),
        _ => keys::shown_in(section.name, key.name, value),
    };
    let is_secret = shown != value.to_string();
    if let Some((end, _)) = shown.char_indices().nth(SHOWN_MAX) {
        shown.replace_range(end.., "…");
    }
    let parts = items(value).iter().map(plain).collect();
    (shown, digest(key, parts, is_secret))
}

/// A value as a text that does not depend on the way in which a version writes TOML.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Table(table) => {
            let entries = table
                .iter()
                .map(|(name, value)| format!("{name}\0{}\0", plain(value)));
            entries.collect()
        }
        other => other.to_string(),
    }
}

/// Files are compared by what they say, wherever they are.
fn of_files(key: &Key, paths: &Value) -> (String, u32) {
    let paths = items(paths).iter().filter_map(Value::as_str);
    let mut lines: Vec<String> = paths.flat_map(|path| lines_of(Path::new(path))).collect();
    let mut unit = "lines";
    if key.is(Mark::PasswordFile) {
        unit = "users";
        for line in &mut lines {
            line.truncate(line.find(':').unwrap_or(0));
        }
    }
    if key.is(Mark::PublicFile) {
        lines = lines.iter().map(|line| with_single_blanks(line)).collect();
    }
    let is_secret = !key.is(Mark::PublicFile) && !key.is(Mark::PasswordFile);
    (
        format!("a file, {unit}: {}", lines.len()),
        digest(key, lines, is_secret),
    )
}

/// The lines of a file without comments and blanks. A binary file is one line, and so is a failure
/// to read it, which the reload reports.
fn lines_of(path: &Path) -> Vec<String> {
    let Ok(bytes) = text_file::read_bytes(path) else {
        return vec![String::new()];
    };
    let Ok(text) = text_file::decode(&bytes) else {
        return vec![bytes.escape_ascii().to_string()];
    };
    let lines = text_file::lines(&text).map(|(_, line)| line.trim_start());
    lines
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

/// Undoes the alignment of columns. Blanks between double quotes belong to a name.
fn with_single_blanks(line: &str) -> String {
    let parts = line.split('"').enumerate().map(|(index, part)| match index % 2 {
        0 => part.split_whitespace().collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("\"")
}

fn items(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn digest(key: &Key, mut parts: Vec<String>, is_secret: bool) -> u32 {
    if !key.is(Mark::Ordered) {
        parts.sort_unstable();
    }
    let digest = cluster::key_of(&parts.join("\n"));
    if is_secret { digest & SECRET_BITS } else { digest }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shared values of a configuration in which `FILE` stands for a file with this content.
    fn shared(config: &str, content: &str) -> Vec<SharedSetting> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        let config = config.replace("FILE", &format!("{:?}", file.path()));
        shared_values(&toml::from_str(&config).unwrap(), &[])
    }

    #[test]
    fn defaults_and_keys_of_one_node_are_left_out() {
        let own =
            "[node]\nname = 'a'\n[cluster]\nzone = 'b'\n[storage]\nshards = 16\n[mqtt]\nmaximum_qos = 2";
        let keys: Vec<String> = shared(own, "").into_iter().map(|one| one.key).collect();
        assert_eq!(
            keys,
            [
                "listeners.mqtt.name",
                "listeners.ws.name",
                "listeners.ws.protocol"
            ]
        );
    }

    #[test]
    fn a_limit_that_would_grow_counts_if_it_is_set_to_its_default() {
        let values = shared_values(&Config::default(), &["sessions_max"]);
        assert!(values.iter().any(|one| one.key == "limits.sessions_max"));
    }

    #[test]
    fn files_are_equal_if_they_say_the_same() {
        let rules = |content| shared("access.rules = FILE", content);
        let clean = rules("deny publish a\nallow all #\n");
        assert_eq!(
            clean,
            rules("\u{feff}# new\r\ndeny publish a  \r\n\r\nallow all #")
        );
        assert_eq!(clean, rules("  deny   publish\ta\nallow  all #"));
        assert_ne!(rules("allow all \"a b\""), rules("allow all \"a  b\""));
        assert_ne!(clean, rules("allow all #\ndeny publish a\n"));
        let users = |content| shared("auth.password_file = FILE", content);
        assert_eq!(users("ida:old\nmax:old\n"), users("max:new\nida:old\n"));
        assert_ne!(users("ida:old\nmax:old\n"), users("ida:old\nmia:old\n"));
    }

    #[test]
    fn a_secret_is_compared_but_only_by_a_few_bits() {
        for config in [
            "admin.write_tokens = ['SECRET']",
            "admin.write_token_file = FILE",
            "auth.jwt_keys = [FILE]",
            "auth.http.headers = { key = 'SECRET' }",
            "integrations.out.password = 'SECRET'",
            "integrations.out.body = 'key=SECRET'",
            "integrations.out.url = 'postgres://ida:SECRET@db/data'",
        ] {
            let [one, other] = ["hunter2", "hunter3"].map(|secret| {
                let mut all = shared(&config.replace("SECRET", secret), secret);
                all.retain(|setting| !setting.key.starts_with("listeners"));
                all.remove(0)
            });
            assert_ne!(one.digest, other.digest, "{config}");
            assert!(
                one.digest <= SECRET_BITS.into() && one.shown == other.shown,
                "{config}"
            );
        }
    }
}

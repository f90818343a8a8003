//! Opens old data: the backups of versions 0.2.0 to 0.6.0. They must stay restorable.
//!
//! Only their headers need a conversion. Their other lines lack some fields, which have defaults in
//! the types of `api` and in `expiry`.

use serde_json::Value;

use super::archive::Section;

/// Brings a header of format 1 or 2 to today's form.
///
/// These formats have fixed sections: 1 begins with the rules, and 2 with the timers. An import or a
/// tenant's backup has placeholders for those that it cannot have. They get `null` for a name.
pub(super) fn upgrade_head(mut head: Value, version: u64) -> Value {
    let first = if version == 1 {
        Section::Rules
    } else {
        Section::Timers
    };
    let name_of = |section: &Section| section.applies_to(&head).then(|| section.as_str());
    let names: Vec<_> = Section::ALL[first as usize..].iter().map(name_of).collect();
    head["sections"] = names.into();
    // A cluster took its names from its own id. Only the backup of a cluster has users.
    if Section::Users.applies_to(&head) {
        head["name_id"] = head["cluster_id"].clone();
    }
    head
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Section::{Bans, Login, Retained, Rules, Sessions, Timers, Users};
    use crate::backup::archive::{Archive, SectionWriter};
    use crate::backup_output::BackupOutput;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn old_backups_give_their_sections_without_the_placeholders() {
        let stored = [Timers, Rules, Bans, Users, Login, Retained, Sessions];
        let cases: [(_, &[_], _); 4] = [
            (json!({"version": 1, "cluster_id": ID}), &stored[1..], Some(ID)),
            (
                json!({"version": 2, "cluster_id": ID}),
                &[Rules, Bans, Users, Login, Retained, Sessions, Timers],
                Some(ID),
            ),
            (
                json!({"version": 2, "cluster_id": ID, "tenant": "acme"}),
                &[Bans, Users, Retained, Sessions, Timers],
                None,
            ),
            (
                json!({"version": 1, "cluster_id": "mosquitto"}),
                &[Retained, Sessions],
                None,
            ),
        ];
        for (head, expected, original) in cases {
            let file = tempfile::NamedTempFile::new().unwrap();
            let output = BackupOutput::open(Some(file.path())).unwrap();
            let mut writer = SectionWriter::start(output, &head).unwrap();
            for section in &stored[usize::from(head["version"] == 1)..] {
                writer.section().write_line(&json!({"of": section})).unwrap();
            }
            writer.commit().unwrap();

            let archive = Archive::verified(Some(file.path())).unwrap();
            assert_eq!(archive.sections_to_restore(), expected, "{head}");
            assert_eq!(archive.original(), original, "{head}");
            let mut reader = archive.reader().unwrap();
            for section in expected {
                let lines = reader.lines_of(*section).unwrap().next_batch(|_, _| false);
                assert_eq!(lines.unwrap(), [json!({"of": section})], "{head}");
            }
        }
    }
}

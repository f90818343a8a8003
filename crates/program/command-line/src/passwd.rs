//! `flotilla passwd`: adds, changes and removes users in a password file. The file is replaced
//! atomically: a running node reads either the old content or the new one.

use access::password::{check_user_name, with_user, without_user};
use access_lists::passwords::hashes;
use anyhow::{Context, ensure};
use broker::edited_file;
use terminal::read_password;
use text_file::{NewFileMode, StagedFile};

use crate::arguments::PasswdArguments;

pub(crate) fn run(arguments: &PasswdArguments) -> anyhow::Result<()> {
    // A running node may be upgrading an old hash in the same file.
    let _lock = edited_file::lock(&arguments.file);
    let (path, user) = (&arguments.file, &arguments.user);
    check_user_name(user).map_err(anyhow::Error::msg)?;
    let text = if path.exists() || arguments.delete {
        text_file::read_regular(path)?
    } else {
        String::new()
    };
    let text = if arguments.delete {
        let (text, was_there) = without_user(&text, user);
        ensure!(was_there, "{}: no such user: `{user}`", path.display());
        text
    } else {
        let password = read_password()?;
        with_user(&text, user, &hashes(&password, arguments.scram)?)
    };
    StagedFile::create(path, NewFileMode::Private)
        .and_then(|file| file.finish(&text)?.commit())
        .with_context(|| format!("writing {}", path.display()))?;
    eprintln!(
        "{} updated. Running nodes reload it by themselves (`node.watch_files`), or on SIGHUP",
        path.display()
    );
    Ok(())
}

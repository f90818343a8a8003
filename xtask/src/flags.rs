//! Parses `--name value` on the command line of a task.

use anyhow::{Context, Result, bail};

/// Value of `--name`, if given. An unknown name is an error.
pub(crate) fn value<'a>(args: &'a [String], known: &[&str], name: &str) -> Result<Option<&'a str>> {
    Ok(values(args, known, name)?.pop())
}

/// Values of a flag that may be repeated.
pub(crate) fn values<'a>(args: &'a [String], known: &[&str], name: &str) -> Result<Vec<&'a str>> {
    let mut found = Vec::new();
    let mut rest = args.iter();
    while let Some(flag) = rest.next() {
        if !known.contains(&flag.as_str()) {
            bail!("unknown flag `{flag}`; expected one of {}", known.join(", "));
        }
        let value = rest.next().with_context(|| format!("{flag} needs a value"))?;
        if flag == name {
            found.push(value.as_str());
        }
    }
    Ok(found)
}

/// Value of `--name` as a number, or the default.
pub(crate) fn number(args: &[String], known: &[&str], name: &str, default: u64) -> Result<u64> {
    match value(args, known, name)? {
        Some(text) => text
            .parse()
            .with_context(|| format!("{name} {text}: not a number")),
        None => Ok(default),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_number_is_found_among_other_flags() {
        let known = ["--seconds", "--target"];
        assert_eq!(
            number(&args("--target codec --seconds 7"), &known, "--seconds", 60).unwrap(),
            7
        );
        assert_eq!(number(&args(""), &known, "--seconds", 60).unwrap(), 60);
    }

    #[test]
    fn an_unknown_flag_is_named() {
        let error = value(&args("--rouns 3"), &["--rounds"], "--rounds").unwrap_err();
        assert!(error.to_string().contains("--rouns"));
    }
}

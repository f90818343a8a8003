//! `[admin]`: the API tokens from the configuration and from files, and warnings about the admin
//! listener.

use std::path::PathBuf;

use super::auth_http::check_url;
use super::token::read_lines;
use super::{Admin, Auth, Problem, PublishToken, Token};

impl Admin {
    /// The read tokens and the write tokens, including those in files. Blocks while it reads the
    /// files.
    ///
    /// # Errors
    /// A file cannot be read or has an invalid token, or a token file is configured but there is no
    /// token at all: without tokens, the API would be open to everybody on this machine.
    pub fn tokens(&self) -> Result<(Vec<Token>, Vec<Token>), Problem> {
        let all = |tokens: &[Token], key: &str, file: &Option<PathBuf>| {
            let mut all = tokens.to_vec();
            if let Some(file) = file {
                let read = Token::read(file).map_err(|message| Problem::new(key, message))?;
                all.extend(read);
            }
            Ok::<_, Problem>(all)
        };
        let (read_key, write_key) = ("admin.read_token_file", "admin.write_token_file");
        let read = all(&self.read_tokens, read_key, &self.read_token_file)?;
        let write = all(&self.write_tokens, write_key, &self.write_token_file)?;
        let files = [
            (write_key, &self.write_token_file),
            (read_key, &self.read_token_file),
        ];
        let named = files
            .into_iter()
            .find_map(|(key, file)| Some((key, file.as_ref()?)));
        match named {
            Some((key, file)) if read.is_empty() && write.is_empty() && !self.has_jwt() => Err(Problem::new(
                key,
                format!(
                    "{} contains no token. Without any token, everybody on this machine has full access to \
                     the API: add a token, such as the output of `openssl rand -hex 32`, or remove this \
                     key",
                    file.display()
                ),
            )),
            _ => Ok((read, write)),
        }
    }

    /// The tokens that may only publish, including those in a file. Blocks while it reads the file.
    ///
    /// # Errors
    /// The file cannot be read, or a token or topic filter is invalid.
    pub fn publishers(&self) -> Result<Vec<PublishToken>, Problem> {
        let mut all = Vec::new();
        for (index, line) in self.publish_tokens.iter().enumerate() {
            let key = format!("admin.publish_tokens[{index}]");
            all.push(PublishToken::parse(line.secret()).map_err(|message| Problem::new(key, message))?);
        }
        if let Some(file) = &self.publish_token_file {
            let read = read_lines(file, PublishToken::parse);
            all.extend(read.map_err(|message| Problem::new("admin.publish_token_file", message))?);
        }
        Ok(all)
    }

    /// `https` with a certificate, otherwise `http`.
    pub fn scheme(&self) -> &'static str {
        if self.cert.is_some() { "https" } else { "http" }
    }

    fn has_operator_tokens(&self) -> bool {
        let tokens = self.read_tokens.len() + self.write_tokens.len();
        tokens > 0 || self.read_token_file.is_some() || self.write_token_file.is_some() || self.has_jwt()
    }

    fn has_jwt(&self) -> bool {
        self.jwt_keys_url.is_some() || !self.jwt_keys.is_empty()
    }

    /// The settings for people's JWTs, in the form of those for clients.
    pub fn jwt_settings(&self) -> Auth {
        Auth {
            jwt_keys_url: self.jwt_keys_url.clone(),
            jwt_keys_ca: self.jwt_keys_ca.clone(),
            jwt_keys: self.jwt_keys.clone(),
            jwt_algorithms: self.jwt_algorithms.clone(),
            jwt_issuer: self.jwt_issuer.clone(),
            jwt_audience: self.jwt_audience.clone(),
            jwt_user_claim: self.jwt_user_claim.clone(),
            jwt_groups_claim: self.jwt_groups_claim.clone(),
            ..Auth::default()
        }
    }

    pub(super) fn check_jwt(&self, clients: &Auth, problems: &mut Vec<Problem>) {
        if let Some(url) = &self.jwt_keys_url {
            let ca = ("admin.jwt_keys_ca", self.jwt_keys_ca.is_some());
            check_url(("admin.jwt_keys_url", url), ca, false, problems);
        }
        let has_groups = [
            &self.jwt_read_groups,
            &self.jwt_write_groups,
            &self.jwt_tenant_read_groups,
            &self.jwt_tenant_write_groups,
        ]
        .iter()
        .any(|groups| !groups.is_empty());
        let audience = self.jwt_audience.as_ref().filter(|audience| !audience.is_empty());
        let mut report = |key: &str, message: &str| problems.push(Problem::new(key, message));
        if !self.has_jwt() {
            if has_groups || audience.is_some() {
                report(
                    "admin.jwt_keys_url",
                    "is missing: no JWT can be checked without it or `jwt_keys`",
                );
            }
            return;
        }
        let is_name = |name: &String| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !self.jwt_header.as_ref().is_none_or(is_name) {
            report(
                "admin.jwt_header",
                "is not the name of a header: write it without a colon, such as \"Cf-Access-Jwt-Assertion\"",
            );
        }
        if audience.is_none_or(|audience| audience == access::jwt::ANY_AUDIENCE) {
            let message = "is missing or \"*\": set it to the `aud` of the JWTs for the API, such as the client id of your proxy";
            report("admin.jwt_audience", message);
        } else if audience == clients.jwt_audience.as_ref() {
            let message = "is the same as `auth.jwt_audience`, so that tokens of devices would pass: give the API an \
                           audience of its own";
            report("admin.jwt_audience", message);
        }
        if !has_groups {
            let message = "is missing, and no other group has a role: list the groups that may sign in";
            report("admin.jwt_write_groups", message);
        }
    }

    /// Warnings about the admin listener, logged at each start.
    pub fn risks(&self) -> Vec<&'static str> {
        let mut risks = Vec::new();
        if self.bind.ip().is_loopback() {
            return risks;
        }
        risks.push("metrics can be read by everyone who reaches this address");
        if self.has_operator_tokens() && self.cert.is_none() {
            risks.push(
                "API tokens are sent without encryption, so that others on the network can steal them: set \
                 admin.cert and admin.key, or use a private network",
            );
        }
        risks
    }

    pub(super) fn check(&self, problems: &mut Vec<Problem>) {
        if self.cert.is_some() != self.key.is_some() {
            let missing = if self.cert.is_some() {
                "admin.key"
            } else {
                "admin.cert"
            };
            problems.push(Problem::new(
                missing,
                "is missing: HTTPS needs both `cert` and `key`",
            ));
        }
        for (key, is_set) in [
            ("admin.publish_tokens", !self.publish_tokens.is_empty()),
            ("admin.publish_token_file", self.publish_token_file.is_some()),
        ] {
            if is_set && !self.has_operator_tokens() {
                let message = "needs a token for operators as well, since every request then needs a \
                               token: set `admin.write_token_file`";
                problems.push(Problem::new(key, message));
            }
        }
        for (key, tokens) in [
            ("read_tokens", &self.read_tokens),
            ("write_tokens", &self.write_tokens),
        ] {
            for (index, token) in tokens.iter().enumerate() {
                if let Some(problem) = token.problem() {
                    problems.push(Problem::new(format!("admin.{key}[{index}]"), problem));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn tokens_beyond_loopback_cause_a_warning() {
        let mut admin = Admin {
            read_token_file: Some("tokens".into()),
            ..Admin::default()
        };
        assert_eq!(admin.risks(), [""; 0]);
        admin.bind.set_ip(Ipv4Addr::UNSPECIFIED.into());
        assert!(admin.risks()[1].starts_with("API tokens are sent without encryption"));
        admin.cert = Some("server.pem".into());
        assert_eq!(admin.risks().len(), 1);
        (admin.cert, admin.read_token_file) = (None, None);
        assert_eq!(admin.risks().len(), 1);
    }

    #[test]
    fn the_api_never_accepts_any_audience() {
        for (audience, is_refused) in [("*", true), ("admin", false)] {
            let admin = Admin {
                jwt_keys: vec!["keys.pem".into()],
                jwt_audience: Some(audience.to_owned()),
                ..Admin::default()
            };
            let mut problems = Vec::new();
            admin.check_jwt(&Auth::default(), &mut problems);
            let is_named = problems
                .iter()
                .any(|problem| problem.path == "admin.jwt_audience");
            assert_eq!(is_named, is_refused, "{audience}");
        }
    }

    #[test]
    fn https_needs_certificate_and_key() {
        let file = || Some(PathBuf::from("server.pem"));
        for (cert, key, missing) in [
            (file(), None, &["admin.key"][..]),
            (None, file(), &["admin.cert"]),
            (file(), file(), &[]),
        ] {
            let mut problems = Vec::new();
            Admin {
                cert,
                key,
                ..Admin::default()
            }
            .check(&mut problems);
            let paths: Vec<&str> = problems.iter().map(|problem| problem.path.as_str()).collect();
            assert_eq!(paths, missing);
        }
    }

    #[test]
    fn empty_token_file_does_not_open_the_api() {
        let files = tempfile::tempdir().unwrap();
        let file = files.path().join("tokens");
        let named = |read: bool| Admin {
            read_token_file: read.then(|| file.clone()),
            write_token_file: (!read).then(|| file.clone()),
            ..Admin::default()
        };
        for text in [
            "",
            "\n\n",
            "\u{feff}",
            "# to be filled in by the secret store\n",
            "  # later\r\n",
        ] {
            std::fs::write(&file, text).unwrap();
            for (read, key) in [(true, "admin.read_token_file"), (false, "admin.write_token_file")] {
                let problem = named(read).tokens().unwrap_err();
                assert_eq!(problem.path, key, "{text:?}");
                assert!(problem.message.contains("contains no token"), "{problem}");
            }
        }
        // With other tokens configured, emptying a file only revokes the tokens it had.
        let other = files.path().join("other");
        std::fs::write(&other, "w".repeat(32)).unwrap();
        let beside = Admin {
            write_token_file: Some(other),
            ..named(true)
        };
        let counts = beside.tokens().map(|(read, write)| (read.len(), write.len()));
        assert_eq!(counts, Ok((0, 1)));
    }
}

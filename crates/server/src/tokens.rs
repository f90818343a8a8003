//! The tokens of the admin listener.

use admin::Access;
use broker::config::{Admin, Token};

/// Reads the API tokens from the configuration and its token files. Blocks.
pub(crate) fn read(config: &Admin) -> anyhow::Result<Access> {
    let (read, write) = config.tokens().map_err(anyhow::Error::msg)?;
    let secrets = |tokens: Vec<Token>| tokens.iter().map(|token| token.secret().to_owned()).collect();
    let publishers = config.publishers().map_err(anyhow::Error::msg)?.into_iter();
    let access = Access {
        read: secrets(read),
        write: secrets(write),
        publish: publishers
            .map(|publisher| (publisher.token.secret().to_owned(), publisher.filters))
            .collect(),
    };
    Ok(access)
}

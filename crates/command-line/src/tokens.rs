//! The tokens of the admin listener.

use admin::Access;
use broker::config::{Admin, Token};

/// Reads the API tokens from the configuration and its token files. Blocks.
pub(crate) fn read(config: &Admin) -> anyhow::Result<Access> {
    let (read, write) = config.tokens().map_err(anyhow::Error::msg)?;
    let publishers = config.publishers().map_err(anyhow::Error::msg)?;
    let secret = |token: &Token| token.name_and_secret().1.to_owned();
    let all = write
        .iter()
        .chain(&read)
        .chain(publishers.iter().map(|publisher| &publisher.token));
    let names = all.filter_map(|token| Some((secret(token), token.name_and_secret().0?.to_owned())));
    Ok(Access {
        names: names.collect(),
        read: read.iter().map(secret).collect(),
        write: write.iter().map(secret).collect(),
        publish: publishers
            .into_iter()
            .map(|publisher| (secret(&publisher.token), publisher.filters))
            .collect(),
    })
}

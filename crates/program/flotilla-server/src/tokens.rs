//! The tokens of the admin listener.

use std::collections::HashMap;
use std::sync::Arc;

use admin::{Access, SignIn};
use anyhow::ensure;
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
    let mut tenants = HashMap::new();
    for token in all.clone() {
        let tenant = token.tenant().map_err(anyhow::Error::msg)?;
        ensure!(
            *tenants.entry(secret(token)).or_insert(tenant.clone()) == tenant,
            "an API token is listed twice, but not for the same tenant: give each tenant a token of its own"
        );
    }
    let names = all.filter_map(|token| Some((secret(token), token.name_and_secret().0?.to_owned())));
    Ok(Access {
        names: names.collect(),
        tenants: tenants
            .into_iter()
            .filter_map(|(secret, tenant)| Some((secret, tenant?)))
            .collect(),
        sign_in: SignIn::open(config).map_err(anyhow::Error::msg)?.map(Arc::new),
        read: read.iter().map(secret).collect(),
        write: write.iter().map(secret).collect(),
        publish: publishers
            .into_iter()
            .map(|publisher| (secret(&publisher.token), publisher.filters))
            .collect(),
    })
}

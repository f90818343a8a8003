//! Upgrade of outdated password hashes, from the login to the changed file.

use access::password::{PasswordCheck, PasswordFile};

use super::tests::{World, from};
use super::*;

/// `secret-a` and `secret-c` as hashed by `mosquitto_passwd`, and `secret` as hashed by EMQX.
const OUTDATED: &str = "\
# people
anna:$7$101$/evfF8eWboPjHHTX$kZe1ssrM3EWuYAc8NF9uohrDuohuslz60oGvw4nGESDJ7C0y6s1Hjk5jtgPYgOjbqJh1C0dQftq7mE35BCXRjw==\r
carl:$6$EtOKQG+hLfdaUgA7$Uxa74lkshBw6Xa970ujLqXd64f/TZ5+u1MJQ/H2APzDb8yVXLabPqO/FyVxS3rbzCtaev0wpWnAxojbrwvP1lg==
dora:$sha256$c2FsdA$bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35
emil:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW
";
const USERS: [(&str, &str); 4] = [
    ("anna", "secret-a"),
    ("carl", "secret-c"),
    ("dora", "secret"),
    ("emil", "secret"),
];

/// Waits until `count` users have an argon2id hash, and returns the file's text.
async fn renewed(world: &World, count: usize) -> String {
    loop {
        let text = std::fs::read_to_string(world.users()).unwrap();
        if text.matches(":$argon2id$").count() == count {
            return text;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn login(user: &str, password: &str) -> Login {
    from("10.0.0.1", Some((user, password)))
}

#[tokio::test]
async fn concurrent_logins_upgrade_all_hashes_and_stay_accepted() {
    let world = World::new().with_users(OUTDATED);
    let gate = world.gate();
    let upkeep = tokio::spawn(gate.upkeep());
    let logins = USERS.map(|(user, password)| gate.login(login(user, password)));
    let results = futures_util::future::join_all(logins).await;

    let text = renewed(&world, 4).await;
    assert_eq!(text.lines().next(), Some("# people"));
    assert_eq!(
        text.matches("\r\n").count(),
        1,
        "the rest of each line is unchanged"
    );
    let file = PasswordFile::parse(&text.replace('\r', ""), [0; 32]).unwrap();
    gate.reload().unwrap();
    for ((user, password), accepted) in USERS.into_iter().zip(results) {
        let check: PasswordCheck = file.check(user);
        assert!(check.run(password.as_bytes()) && !check.run(b"other"), "{user}");
        assert!(
            gate.still_accepts(&accepted.unwrap()),
            "{user} was accepted by the outdated hash"
        );
        assert!(gate.login(login(user, password)).await.is_ok());
    }
    upkeep.abort();
}

#[tokio::test]
async fn wrong_password_or_read_only_file_keeps_the_hash() {
    use std::os::unix::fs::PermissionsExt;

    let world = World::new().with_users(OUTDATED);
    let gate = world.gate();
    let upkeep = tokio::spawn(gate.upkeep());
    assert!(gate.login(login("carl", "secret-a")).await.is_err());
    assert!(gate.login(login("anna", "secret-a")).await.is_ok());
    let text = renewed(&world, 1).await;
    assert!(text.contains("carl:$6$"));

    let set_mode =
        |mode| std::fs::set_permissions(world.users(), std::fs::Permissions::from_mode(mode)).unwrap();
    set_mode(0o400);
    let accepted = gate.login(login("carl", "secret-c")).await.unwrap();
    let upgrades = gate.common.upgrades.as_ref().unwrap();
    while !upgrades.has_failed() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(std::fs::read_to_string(world.users()).unwrap(), text);

    // The file is writable again, which takes effect with the next reload.
    set_mode(0o600);
    gate.reload().unwrap();
    assert!(gate.still_accepts(&accepted));
    assert!(gate.login(login("carl", "secret-c")).await.is_ok());
    renewed(&world, 2).await;
    upkeep.abort();
}

#[tokio::test]
async fn changed_password_revokes_the_login() {
    let world = World::new().with_users(OUTDATED);
    let gate = world.gate();
    let upkeep = tokio::spawn(gate.upkeep());
    let accepted = gate.login(login("anna", "secret-a")).await.unwrap();
    let text = renewed(&world, 1).await;
    let other = access::password::PasswordHash::argon2id(b"new", [1; 16], Default::default());
    let world = world.with_users(&access::password::with_user(&text, "anna", &[other]));
    gate.reload().unwrap();
    assert!(!gate.still_accepts(&accepted));
    drop(world);
    upkeep.abort();
}

use super::*;

const RELEASED: [(&str, &str); 4] = [
    ("a/src/lib.rs", "mod inner; mod methods; pub mod open { pub const LIMIT: u8 = 1; } pub use inner::*;"),
    (
        "a/src/inner.rs",
        "pub struct Slot { pub name: u8, secret: u8 }
         pub enum Mode { Fast { level: u8 }, Slow }
         pub trait Store { fn get(&self); }
         pub fn open() {}
         macro_rules! codes { ($($name:ident $(= $code:literal)?),*) => { $(pub const $name: u8 = 0 $(+ $code)?;)* }; }
         codes!(FULL = 1, BUSY);",
    ),
    ("a/src/methods/mod.rs", "use crate::Slot as Own; impl Own { pub fn free(self) {} } pub fn hidden() {}"),
    ("b/src/lib.rs", "pub use a::Mode as Speed;"),
];

fn lost_by(old: &str, new: &str) -> Vec<String> {
    let libraries = BTreeMap::from(["a", "b"].map(|name| (name.to_owned(), name)));
    let items = |sources: &Sources| paths::public_items(&scopes::read(sources, &libraries).unwrap());
    let released = sources::of(&RELEASED);
    let changed =
        Sources::from_iter(released.iter().map(|(path, text)| (path.clone(), text.replace(old, new))));
    assert_ne!(changed, released);
    lost(&parse(&print(&items(&released))), &items(&changed))
}

#[test]
fn a_planted_removal_of_each_kind_is_found() {
    assert_eq!(lost_by("pub mod open", "mod open"), ["a::open", "a::open::LIMIT"]);
    assert_eq!(lost_by("pub fn open", "pub(crate) fn open"), ["a::open()"]);
    assert_eq!(lost_by("Slot", "Place"), ["a::Slot"]);
    assert_eq!(lost_by("pub name", "name"), ["a::Slot.name"]);
    assert_eq!(lost_by("pub fn free", "#[cfg(test)] pub fn free"), ["a::Slot::free()"]);
    assert_eq!(lost_by(", Slow", ""), ["a::Mode::Slow", "b::Speed::Slow"]);
    assert_eq!(lost_by("level", "rate"), ["a::Mode::Fast.level", "b::Speed::Fast.level"]);
    assert_eq!(lost_by("fn get(&self);", ""), ["a::Store::get()"]);
    assert_eq!(lost_by("pub use a::", "use a::"), ["b::Speed"]);
    assert_eq!(lost_by(", BUSY", ""), ["a::BUSY"]);
}

#[test]
fn aliases_additions_and_private_changes_lose_nothing() {
    for (old, new) in [
        ("pub struct Slot", "#[deprecated] pub type Slot = Place; pub struct Place"),
        ("pub fn open", "pub use self::begin as open; pub fn begin"),
        ("Slow", "Slow, Idle"),
        ("secret", "key"),
        ("pub fn hidden() {}", ""),
    ] {
        assert_eq!(lost_by(old, new), [""; 0], "{new}");
    }
}

#[test]
fn a_removal_planted_in_the_workspace_is_found() {
    let root = workspace::root();
    let mut sources = sources::read(&root).unwrap();
    let file = sources.get_mut("crates/transport/src/peers.rs").unwrap();
    *file = file.replace("pub async fn call(", "async fn call(");
    let found = problems(&root, &sources).unwrap();
    assert!(
        found.iter().any(|problem| problem.starts_with("quorate_transport::Peers::call() ")),
        "{found:?}"
    );
}

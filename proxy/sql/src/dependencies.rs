//! Builds the [`Catalog`] as the transitive closure of a database's definitions.
//!
//! Functions, relations and other objects are the nodes of a dependency graph. Stored expressions refer to
//! objects by OID. Function bodies refer to them by name and are parsed like statements.

use super::catalog::RELATIONS;
use super::effects::{Effects, TextAnalysis, add};
use super::revocations::may_revoke_login;
use super::statement::ParseMode;
use super::text::analyse_as;
use super::words::{self, WordClass};
use super::{Catalog, NameEffects, harmless};
use std::collections::HashMap;

/// A node of the dependency graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CatalogObject {
    Function(u32),
    Relation(u32),
    /// Objects that statements use without naming them: casts, operators, domains.
    Implicit,
    /// All event triggers.
    Definition,
    /// All relations.
    Relations,
}

/// The kind of statement for which a dependency applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    Any = 0,
    Inserts = 1,
    Updates = 2,
}

/// A function's language and body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionSource<'a> {
    Sql(&'a str),
    PlPgSql(&'a str),
    /// Written in C, or built in. Only volatile functions can have effects.
    Compiled {
        volatile: bool,
    },
    /// A language that cannot be parsed here.
    Other,
}

/// `FirstNormalObjectId`: objects below it come with PostgreSQL.
const FIRST_NORMAL: u32 = 16384;

/// Index of a pair of object and [`AccessKind`].
type Vertex = usize;

/// The dependency graph of a database, under construction.
#[derive(Debug, Default)]
pub struct Definitions {
    objects: HashMap<CatalogObject, usize>,
    /// Objects by lowercase name.
    names: HashMap<Box<[u8]>, Vec<usize>>,
    /// Effects of each vertex, including those propagated so far.
    analyses: Vec<TextAnalysis>,
    /// For each vertex, the vertices that depend on it.
    dependents: Vec<Vec<Vertex>>,
    /// Function bodies, parsed once all names are known.
    sources: Vec<(usize, Box<str>, ParseMode)>,
}

impl Definitions {
    fn object(&mut self, object: CatalogObject) -> usize {
        let next = self.objects.len();
        let index = *self.objects.entry(object).or_insert(next);
        if index == next {
            self.analyses.resize(3 * next + 3, TextAnalysis::default());
            self.dependents.resize(3 * next + 3, Vec::new());
            if let CatalogObject::Relation(_) = object {
                let all = self.object(CatalogObject::Relations);
                (0..3).for_each(|when| self.dependents[3 * next + when].push(3 * all + when));
            }
        }
        index
    }

    pub fn name(&mut self, object: CatalogObject, name: &str) {
        let object = self.object(object);
        let name = name.to_ascii_lowercase().into_bytes().into_boxed_slice();
        add(self.names.entry(name).or_default(), object);
    }

    /// Records an object's direct effects.
    pub fn add_effects(&mut self, object: CatalogObject, when: AccessKind, effects: Effects) {
        let point = 3 * self.object(object) + when as usize;
        self.analyses[point].effects = self.analyses[point].effects.with(effects);
    }

    /// Records that the access `from` implies the access `to`.
    pub fn add_dependency(&mut self, from: (CatalogObject, AccessKind), to: (CatalogObject, AccessKind)) {
        let from = 3 * self.object(from.0) + from.1 as usize;
        let to = 3 * self.object(to.0) + to.1 as usize;
        self.dependents[to].push(from);
    }

    /// Adds a function of the user or of an extension.
    pub fn function(&mut self, oid: u32, name: &str, source: FunctionSource<'_>) {
        let object = CatalogObject::Function(oid);
        self.name(object, name);
        let manner = ParseMode { body: true, ..ParseMode::default() };
        let (source, manner) = match source {
            FunctionSource::Sql(source) => (source, manner),
            FunctionSource::PlPgSql(source) => (source, ParseMode { plpgsql: true, ..manner }),
            FunctionSource::Compiled { volatile: true } => {
                return self.add_effects(object, AccessKind::Any, harmless::of_extension(name.as_bytes()));
            }
            FunctionSource::Compiled { volatile: false } => return,
            FunctionSource::Other => return self.add_effects(object, AccessKind::Any, Effects::UNKNOWN),
        };
        if may_revoke_login(source) {
            self.add_effects(object, AccessKind::Any, Effects::REVOKES);
        }
        let index = self.object(object);
        self.sources.push((index, source.into(), manner));
    }

    /// Marks a function that may revoke a login, although its source is not analysed.
    pub fn revoking_function(&mut self, oid: u32) {
        self.add_effects(CatalogObject::Function(oid), AccessKind::Any, Effects::REVOKES);
    }

    /// Adds a built-in function that is volatile or executes SQL, and returns whether it has effects.
    /// Functions with effects must be added before any expression.
    pub fn built_in(&mut self, oid: u32, name: &str) -> bool {
        let effects = harmless::built_in(name.as_bytes());
        if !effects.is_none() {
            // The parser handles known words itself, and more precisely.
            if words::find(name.as_bytes(), words::hash(name.as_bytes())) == WordClass::Other {
                self.name(CatalogObject::Function(oid), name);
            }
            self.add_effects(CatalogObject::Function(oid), AccessKind::Any, effects);
        }
        !effects.is_none()
    }

    /// Adds a stored expression or query, given as the text of PostgreSQL's node tree.
    pub fn expression(&mut self, of: CatalogObject, when: AccessKind, tree: &str) {
        // 1 is SELECT.
        let writes =
            tree.match_indices(":commandType ").any(|(at, kind)| !tree[at + kind.len()..].starts_with("1 "));
        if writes {
            self.add_effects(of, when, Effects::WRITES);
        }
        self.references(tree, |all, used| {
            all.add_dependency((of, when), (used, AccessKind::Any));
            if writes && matches!(used, CatalogObject::Relation(_)) {
                all.add_dependency((of, when), (used, AccessKind::Inserts));
                all.add_dependency((of, when), (used, AccessKind::Updates));
            }
        });
    }

    /// Adds a view's query. Writes to the view may reach its tables.
    pub fn view(&mut self, oid: u32, tree: &str) {
        let view = CatalogObject::Relation(oid);
        self.references(tree, |all, used| {
            all.add_dependency((view, AccessKind::Any), (used, AccessKind::Any));
            if matches!(used, CatalogObject::Relation(_)) {
                all.add_dependency((view, AccessKind::Inserts), (used, AccessKind::Inserts));
                all.add_dependency((view, AccessKind::Updates), (used, AccessKind::Updates));
            }
        });
    }

    /// Adds a column's default or generation expression. Only the latter runs on updates. It cannot advance a
    /// sequence, so a function that does belongs to a default.
    pub fn column(&mut self, relation: u32, tree: &str) {
        let relation = CatalogObject::Relation(relation);
        self.references(tree, |all, used| {
            all.add_dependency((relation, AccessKind::Inserts), (used, AccessKind::Any));
            let does =
                all.objects.get(&used).map(|index| all.analyses[3 * index].effects.without(Effects::WRITES));
            if does != Some(Effects::SEQUENCE) {
                all.add_dependency((relation, AccessKind::Updates), (used, AccessKind::Any));
            }
        });
    }

    /// Calls `found` for each object in a node tree that may have effects.
    fn references(&mut self, tree: &str, mut found: impl FnMut(&mut Definitions, CatalogObject)) {
        // `:funcid 1`, `:opfuncid 1`, `:aggfnoid 1`, `:winfnoid 1`, `:relid 1`
        let tree = tree.as_bytes();
        for at in 2..tree.len() {
            if tree[at] != b' ' || tree[at - 1] != b'd' || tree[at - 2] != b'i' {
                continue;
            }
            let (before, number) = (&tree[..at], &tree[at + 1..]);
            let is = |field: &str| before.ends_with(field.as_bytes());
            let is_function = is("funcid") || is(":aggfnoid") || is(":winfnoid") || is(":tsmhandler");
            if !is_function && !is(":relid") {
                continue;
            }
            let digits = number.iter().take_while(|b| b.is_ascii_digit());
            let oid = digits.fold(0u32, |n, digit| n.wrapping_mul(10).wrapping_add(u32::from(digit - b'0')));
            let object =
                if is_function { CatalogObject::Function(oid) } else { CatalogObject::Relation(oid) };
            if oid >= FIRST_NORMAL || self.objects.contains_key(&object) {
                found(self, object);
            }
        }
    }

    /// The relations in the graph, whose names the caller must supply.
    pub fn relations(&self) -> Vec<u32> {
        let relation = |object: &CatalogObject| match object {
            CatalogObject::Relation(oid) => Some(*oid),
            _ => None,
        };
        self.objects.keys().filter_map(relation).collect()
    }

    /// Propagates all effects and builds the catalog.
    pub fn catalog(mut self) -> Catalog {
        self.read_sources();
        self.propagate();
        let effects_of = |objects: &[usize]| {
            let mut uses = NameEffects::default();
            for object in objects {
                let by_access = &self.analyses[3 * object..3 * object + 3];
                uses.any = uses.any.with(by_access[0].effects);
                uses.insert = uses.insert.with(by_access[1].effects);
                uses.update = uses.update.with(by_access[2].effects);
                for analysis in by_access {
                    analysis.settings.iter().for_each(|name| add(&mut uses.settings, name.clone()));
                    analysis.placeholders.iter().for_each(|name| add(&mut uses.placeholders, name.clone()));
                }
            }
            uses
        };
        let [always, defining] = [CatalogObject::Implicit, CatalogObject::Definition]
            .map(|object| effects_of(self.objects.get(&object).copied().as_slice()));
        let all = self.objects.get(&CatalogObject::Relations).copied();
        let all = all.map(|index| (RELATIONS.into(), vec![index]));
        let names =
            self.names.into_iter().chain(all).map(|(name, objects)| (name, effects_of(&objects))).collect();
        Catalog::new(names).with(always, defining)
    }

    fn read_sources(&mut self) {
        let sources = std::mem::take(&mut self.sources);
        if sources.is_empty() {
            return;
        }
        let leads = || NameEffects { unresolved: true, ..NameEffects::default() };
        let known = self.names.keys().map(|name| (name.clone(), leads()));
        let known = Catalog::new(known.chain([(RELATIONS.into(), leads())]).collect());
        for (function, source, manner) in sources {
            let read = analyse_as(source.as_bytes(), Some(&known), manner);
            self.analyses[3 * function].join(read.reading);
            for mention in read.mentions {
                let relations = [self.object(CatalogObject::Relations)];
                let objects = self.names.get(&mention.name).map_or(&relations[..], Vec::as_slice);
                for object in objects {
                    let points = [true, mention.inserts, mention.updates];
                    let points = points.iter().enumerate().filter(|(_, used)| **used);
                    points.for_each(|(when, _)| self.dependents[3 * object + when].push(3 * function));
                }
            }
        }
    }

    /// Propagates effects to dependent vertices until nothing changes.
    fn propagate(&mut self) {
        let mut open: Vec<Vertex> =
            (0..self.analyses.len()).filter(|p| self.analyses[*p] != TextAnalysis::default()).collect();
        while let Some(point) = open.pop() {
            for from in std::mem::take(&mut self.dependents[point]) {
                if from == point {
                    continue;
                }
                let analysis = self.analyses[point].clone();
                let before = self.analyses[from].clone();
                self.analyses[from].join(analysis);
                if self.analyses[from] != before {
                    open.push(from);
                }
                self.dependents[point].push(from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analyse;

    fn effects(catalog: &Catalog, text: &str) -> Effects {
        analyse(text.as_bytes(), Some(catalog)).effects
    }

    #[test]
    fn effects_propagate_along_dependencies() {
        let mut all = Definitions::default();
        let (t, v, w, child) = (
            CatalogObject::Relation(20001),
            CatalogObject::Relation(20002),
            CatalogObject::Relation(20003),
            CatalogObject::Relation(20004),
        );
        for (object, name) in [(t, "t"), (v, "V"), (w, "w"), (child, "child")] {
            all.name(object, name);
        }
        all.built_in(1574, "nextval");
        all.built_in(2078, "set_config");
        all.built_in(11, "of_the_future");
        all.function(
            20100,
            "Inner",
            FunctionSource::Sql("select set_config('a.b', $1, false), set_config('c.d', '', true)"),
        );
        all.function(
            20101,
            "outer",
            FunctionSource::PlPgSql("begin perform \"Inner\"('x'); return new; end"),
        );
        all.function(20102, "writes", FunctionSource::PlPgSql("begin insert into t values (1); end"));
        all.function(20103, "looks", FunctionSource::PlPgSql("begin return (select a from t); end"));
        all.function(
            20104,
            "any",
            FunctionSource::PlPgSql("begin execute 'update ' || x || ' set a = 1'; end"),
        );
        all.function(20105, "python", FunctionSource::Other);
        all.function(20106, "compiled", FunctionSource::Compiled { volatile: false });
        all.function(20107, "uuid_generate_v4", FunctionSource::Compiled { volatile: true });
        all.function(20108, "made_in_c", FunctionSource::Compiled { volatile: true });
        all.add_dependency((t, AccessKind::Updates), (CatalogObject::Function(20101), AccessKind::Any));
        all.column(20001, "{FUNCEXPR :funcid 1574 :args <>}");
        all.view(
            20002,
            "({QUERY :commandType 1 :rtable ({:relid 20002 :relkind v} {:relid 20001 :relkind r}))",
        );
        all.view(20003, "({QUERY :commandType 1 :rtable ({:relid 20002} {X :opfuncid 20100 }))");
        all.add_dependency((t, AccessKind::Updates), (child, AccessKind::Updates));
        let catalog = all.catalog();

        let settings = Effects::SETTINGS;
        for (text, expected) in [
            ("select inner()", settings),
            ("select * from t", Effects::NONE),
            ("insert into t values (1)", Effects::SEQUENCE),
            ("update t set a = 1", settings),
            ("update t set a = default", settings.with(Effects::SEQUENCE)),
            ("update v set a = 1", settings),
            ("select * from v", Effects::NONE),
            ("select * from w", settings),
            ("update child set a = 1", Effects::NONE),
            ("select writes()", Effects::SEQUENCE),
            ("select looks()", Effects::NONE),
            ("select any()", settings),
            ("select python()", Effects::UNKNOWN),
            ("select compiled()", Effects::NONE),
            ("select uuid_generate_v4()", Effects::NONE),
            ("select made_in_c()", Effects::UNKNOWN),
            ("select of_the_future()", Effects::UNKNOWN),
            ("select set_config('a.b', 'x', false)", settings),
            ("do $$ begin execute 'update ' || x; end $$", settings),
        ] {
            assert_eq!(effects(&catalog, text), expected, "{text}");
        }
        let reading = analyse(b"update v set a = 1", Some(&catalog));
        assert_eq!(reading.settings, [Box::from(&b"a.b"[..])]);
        assert_eq!(reading.placeholders, [Box::from(&b"a.b"[..]), Box::from(&b"c.d"[..])]);
    }
}

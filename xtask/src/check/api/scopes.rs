//! Reads what each module of the libraries defines and imports.

use super::macros;
use crate::check::sources::{self, Sources};
use anyhow::Context;
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use std::collections::{BTreeMap, HashMap};
use syn::{Attribute, Fields, ImplItem, Item, TraitItem, Type, UseTree, Visibility};

/// By the modules' full paths.
pub type ModuleScopes = HashMap<String, ModuleScope>;

#[derive(Default)]
pub struct ModuleScope {
    /// Glob imports have the name `*`.
    pub names: BTreeMap<String, Vec<NameBinding>>,
    /// The path of a type as it is written here, with members such as `::new()`, `::Variant` and `.field`.
    pub members: Vec<(Vec<String>, Vec<String>)>,
}

pub struct NameBinding {
    pub is_public: bool,
    pub target: NameTarget,
}

pub enum NameTarget {
    /// The suffix is `()` for a function and `!` for a macro, either of which may share its name with a module.
    Item { suffix: &'static str },
    /// A `use` or a type alias.
    Path(Vec<String>),
}

/// `libraries` has the directory of each crate by its name.
pub fn read(sources: &Sources, libraries: &BTreeMap<String, &str>) -> anyhow::Result<ModuleScopes> {
    let mut reader = Reader { sources, scopes: HashMap::new(), macros: HashMap::new(), calls: Vec::new() };
    for (name, directory) in libraries {
        reader.file(name, &format!("{directory}/src"), &format!("{directory}/src/lib.rs"))?;
    }
    while let Some((module, directory, call)) = reader.calls.pop() {
        let name = segments(&call.path).pop().unwrap_or_default();
        let rules = reader.macros.get(&format!("{module}::{name}")).or(reader.macros.get(&name));
        // The macros of dependencies, such as `thread_local!`, are not expanded.
        let Some(rules) = rules else { continue };
        let context = || format!("expanding {name}! in {module}");
        let expanded = macros::expand(rules, &call.tokens).with_context(context)?;
        reader.items(&module, &directory, parse_items(expanded).with_context(context)?)?;
    }
    Ok(reader.scopes)
}

struct Reader<'a> {
    sources: &'a Sources,
    scopes: ModuleScopes,
    /// The rules of each macro, by its full path and by its name.
    macros: HashMap<String, TokenStream>,
    /// The macro calls to expand, each with its module and that module's directory.
    calls: Vec<(String, String, syn::Macro)>,
}

impl Reader<'_> {
    fn file(&mut self, module: &str, directory: &str, path: &str) -> anyhow::Result<()> {
        let text = self.sources.get(path).with_context(|| format!("{module} has no file"))?;
        let tokens = sources::tokens(text);
        self.items(module, directory, parse_items(tokens).context(path.to_owned())?)
    }

    fn items(&mut self, module: &str, directory: &str, items: Vec<Item>) -> anyhow::Result<()> {
        for item in items {
            let scope = self.scopes.entry(module.to_owned()).or_default();
            match item {
                Item::Mod(item) if is_built(&item.attrs) => {
                    scope.define(&item.vis, &item.ident, "");
                    let module = format!("{module}::{}", item.ident);
                    let directory = format!("{directory}/{}", item.ident);
                    let file = format!("{directory}.rs");
                    match item.content {
                        Some((_, items)) => self.items(&module, &directory, items)?,
                        None if self.sources.contains_key(&file) => self.file(&module, &directory, &file)?,
                        None => self.file(&module, &directory, &format!("{directory}/mod.rs"))?,
                    }
                }
                Item::Macro(item) if is_built(&item.attrs) => {
                    let Some(name) = item.ident else {
                        self.calls.push((module.to_owned(), directory.to_owned(), item.mac));
                        continue;
                    };
                    if item.attrs.iter().any(|attribute| attribute.path().is_ident("macro_export")) {
                        let root = self.scopes.entry(crate_of(module).to_owned()).or_default();
                        root.define(&Visibility::Public(Default::default()), &name, "!");
                    }
                    self.macros.insert(format!("{module}::{name}"), item.mac.tokens.clone());
                    self.macros.insert(name.to_string(), item.mac.tokens);
                }
                item => scope.add(&item),
            }
        }
        Ok(())
    }
}

impl ModuleScope {
    fn add(&mut self, item: &Item) {
        match item {
            Item::Const(item) if is_built(&item.attrs) => self.define(&item.vis, &item.ident, ""),
            Item::Static(item) if is_built(&item.attrs) => self.define(&item.vis, &item.ident, ""),
            Item::Fn(item) if is_built(&item.attrs) => self.define(&item.vis, &item.sig.ident, "()"),
            Item::Use(item) if is_built(&item.attrs) => self.import(&item.vis, &item.tree, Vec::new()),
            Item::Type(item) if is_built(&item.attrs) => match &*item.ty {
                Type::Path(aliased) => {
                    self.bind(&item.vis, item.ident.to_string(), NameTarget::Path(segments(&aliased.path)))
                }
                _ => self.define(&item.vis, &item.ident, ""),
            },
            Item::Struct(item) if is_built(&item.attrs) => {
                let public = fields(&item.fields).filter(|(field, _)| is_exported(&field.vis, &field.attrs));
                self.define_type(&item.vis, &item.ident, public.map(|(_, name)| name).collect());
            }
            Item::Enum(item) if is_built(&item.attrs) => {
                let mut members = Vec::new();
                for variant in item.variants.iter().filter(|variant| is_built(&variant.attrs)) {
                    members.push(format!("::{}", variant.ident));
                    members.extend(
                        fields(&variant.fields).map(|(_, name)| format!("::{}{name}", variant.ident)),
                    );
                }
                self.define_type(&item.vis, &item.ident, members);
            }
            Item::Trait(item) if is_built(&item.attrs) => {
                let members = item.items.iter().filter_map(|member| match member {
                    TraitItem::Fn(member) if is_built(&member.attrs) => {
                        Some(format!("::{}()", member.sig.ident))
                    }
                    TraitItem::Const(member) => Some(format!("::{}", member.ident)),
                    TraitItem::Type(member) => Some(format!("::{}", member.ident)),
                    _ => None,
                });
                self.define_type(&item.vis, &item.ident, members.collect());
            }
            Item::Impl(item) if is_built(&item.attrs) => {
                let members = item.items.iter().filter_map(|member| match member {
                    ImplItem::Fn(member) if is_exported(&member.vis, &member.attrs) => {
                        Some(format!("::{}()", member.sig.ident))
                    }
                    ImplItem::Const(member) if is_exported(&member.vis, &member.attrs) => {
                        Some(format!("::{}", member.ident))
                    }
                    _ => None,
                });
                if let Type::Path(own) = &*item.self_ty {
                    self.members.push((segments(&own.path), members.collect()));
                }
            }
            _ => {}
        }
    }

    fn import(&mut self, visibility: &Visibility, tree: &UseTree, mut path: Vec<String>) {
        let (name, last) = match tree {
            UseTree::Path(step) => {
                path.push(step.ident.to_string());
                return self.import(visibility, &step.tree, path);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.import(visibility, tree, path.clone()));
            }
            UseTree::Name(leaf) if leaf.ident == "self" => (path.last().cloned().unwrap_or_default(), None),
            UseTree::Name(leaf) => (leaf.ident.to_string(), Some(&leaf.ident)),
            UseTree::Rename(leaf) => (leaf.rename.to_string(), Some(&leaf.ident)),
            UseTree::Glob(_) => ("*".to_owned(), None),
        };
        path.extend(last.map(ToString::to_string));
        self.bind(visibility, name, NameTarget::Path(path));
    }

    fn define_type(&mut self, visibility: &Visibility, name: &syn::Ident, members: Vec<String>) {
        self.define(visibility, name, "");
        self.members.push((vec![name.to_string()], members));
    }

    fn define(&mut self, visibility: &Visibility, name: &syn::Ident, suffix: &'static str) {
        self.bind(visibility, name.to_string(), NameTarget::Item { suffix });
    }

    fn bind(&mut self, visibility: &Visibility, name: String, target: NameTarget) {
        let is_public = matches!(visibility, Visibility::Public(_));
        self.names.entry(name).or_default().push(NameBinding { is_public, target });
    }
}

pub fn crate_of(module: &str) -> &str {
    module.split_once("::").map_or(module, |(root, _)| root)
}

fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

fn fields(fields: &Fields) -> impl Iterator<Item = (&syn::Field, String)> {
    fields.iter().enumerate().map(|(index, field)| match &field.ident {
        Some(name) => (field, format!(".{name}")),
        None => (field, format!(".{index}")),
    })
}

fn is_exported(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && is_built(attributes)
}

/// False for code that only tests have.
fn is_built(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    !lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

fn parse_items(tokens: TokenStream) -> syn::Result<Vec<Item>> {
    syn::parse2::<syn::File>(without_bodies(tokens)).map(|file| file.items)
}

/// Empties the bodies of functions, which would take most of the parser's time.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let mut keyword = None;
    let shorten = |token| {
        match &token {
            TokenTree::Ident(word) if keyword.is_none() => {
                keyword =
                    ["fn", "impl", "mod", "struct", "enum", "trait"].into_iter().find(|known| word == known);
            }
            TokenTree::Punct(punct) if punct.as_char() == ';' => keyword = None,
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => match keyword.take() {
                Some("fn") => return Group::new(Delimiter::Brace, TokenStream::new()).into(),
                Some("impl" | "mod") => {
                    return Group::new(Delimiter::Brace, without_bodies(group.stream())).into();
                }
                _ => {}
            },
            _ => {}
        }
        token
    };
    tokens.into_iter().map(shorten).collect()
}

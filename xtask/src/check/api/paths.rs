//! Follows modules, re-exports and aliases to every path that another crate can name.

use super::scopes::{ModuleScopes, NameBinding, NameTarget, crate_of};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Each path with the members of its item.
pub type PublicItems = BTreeMap<String, BTreeSet<String>>;

pub fn public_items(scopes: &ModuleScopes) -> PublicItems {
    let mut resolver = Resolver { scopes, following: Vec::new() };
    let mut members: HashMap<String, Vec<String>> = HashMap::new();
    for (module, scope) in scopes {
        for (path, names) in &scope.members {
            for definition in resolver.resolve(module, path) {
                members.entry(definition).or_default().extend_from_slice(names);
            }
        }
    }
    let mut items = PublicItems::new();
    let crates = scopes.keys().filter(|module| !module.contains("::"));
    // Each entry has a public path, the module behind it, and the modules on the way there.
    let mut pending = Vec::from_iter(crates.map(|name| (name.clone(), name.clone(), Vec::new())));
    while let Some((path, module, mut visited)) = pending.pop() {
        let Some(scope) = scopes.get(&module).filter(|_| !visited.contains(&module)) else { continue };
        visited.push(module.clone());
        for (name, bindings) in &scope.names {
            let public = bindings.iter().filter(|binding| binding.is_public);
            for definition in public.flat_map(|binding| resolver.follow(&module, name, binding)) {
                let mut path = path.clone();
                if name != "*" {
                    let suffix = &definition[definition.trim_end_matches(['(', ')', '!']).len()..];
                    path = format!("{path}::{name}{suffix}");
                    items
                        .entry(path.clone())
                        .or_default()
                        .extend(members.get(&definition).into_iter().flatten().cloned());
                }
                pending.push((path, definition, visited.clone()));
            }
        }
    }
    items
}

/// Stands for a definition that is in no module of the workspace.
const EXTERNAL: &str = "";

/// Finds the full paths at which items are defined.
struct Resolver<'a> {
    scopes: &'a ModuleScopes,
    /// The imports that are being followed. An import cannot refer to itself.
    following: Vec<&'a NameBinding>,
}

impl<'a> Resolver<'a> {
    fn resolve(&mut self, module: &str, path: &[String]) -> Vec<String> {
        let mut found = vec![module.to_owned()];
        for (index, name) in path.iter().enumerate() {
            found = found.iter().flat_map(|module| self.look_up(module, name)).collect();
            if index == 0 && found.is_empty() && self.scopes.contains_key(name) {
                found.push(name.clone());
            }
        }
        found
    }

    fn look_up(&mut self, module: &str, name: &str) -> Vec<String> {
        let Some(scope) = self.scopes.get(module) else { return Vec::new() };
        match name {
            "self" => return vec![module.to_owned()],
            "crate" => return vec![crate_of(module).to_owned()],
            "super" => return Vec::from_iter(module.rsplit_once("::").map(|(parent, _)| parent.to_owned())),
            _ => {}
        }
        if let Some(bindings) = scope.names.get(name) {
            return bindings.iter().flat_map(|binding| self.follow(module, name, binding)).collect();
        }
        let mut found = Vec::new();
        for glob in scope.names.get("*").into_iter().flatten() {
            for source in self.follow(module, "*", glob) {
                self.following.push(glob);
                found.extend(self.look_up(&source, name));
                self.following.pop();
            }
        }
        found
    }

    fn follow(&mut self, module: &str, name: &str, binding: &'a NameBinding) -> Vec<String> {
        match &binding.target {
            NameTarget::Item { suffix } => vec![format!("{module}::{name}{suffix}")],
            NameTarget::Path(_) if self.following.iter().any(|other| std::ptr::eq(*other, binding)) => {
                Vec::new()
            }
            NameTarget::Path(path) => {
                self.following.push(binding);
                let found = self.resolve(module, path);
                self.following.pop();
                if found.is_empty() { vec![EXTERNAL.to_owned()] } else { found }
            }
        }
    }
}

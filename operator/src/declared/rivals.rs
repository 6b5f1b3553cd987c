//! Finds the objects of one kind that declare the same name, without looking at all the others.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use kube::{
    ResourceExt,
    core::{ApiResource, DynamicObject},
    runtime::{
        reflector::{ObjectRef, Store},
        watcher::Event,
    },
};

use super::declaration::names;

/// The names of the objects, by the namespace, the cluster and the name that they declare. Those three cannot change.
type ObjectsByDeclaredName = HashMap<[String; 3], BTreeSet<String>>;

/// An index of the store by declared name.
pub(super) struct Rivals {
    store: Store<DynamicObject>,
    resource: ApiResource,
    index: Mutex<ObjectsByDeclaredName>,
}

impl Rivals {
    pub(super) fn new(store: Store<DynamicObject>, resource: ApiResource) -> Self {
        Self { store, resource, index: Mutex::default() }
    }

    /// Updates the index. The store must have the event already.
    pub(super) fn update(&self, event: &Event<DynamicObject>) {
        let mut index = self.index();
        match event {
            Event::Apply(object) => insert(&mut index, object),
            Event::Delete(object) => {
                let key = key(object);
                let mut left = index.remove(&key).unwrap_or_default();
                left.remove(&object.name_any());
                if !left.is_empty() {
                    index.insert(key, left);
                }
            }
            Event::InitDone => {
                index.clear();
                self.store.state().iter().for_each(|object| insert(&mut index, object));
            }
            Event::Init | Event::InitApply(_) => {}
        }
    }

    /// The other objects that declare the same name, unless they are being deleted.
    pub(super) fn of(&self, object: &DynamicObject) -> Vec<Arc<DynamicObject>> {
        let namespace = object.namespace().unwrap_or_default();
        let candidates = self.index().get(&key(object)).cloned().unwrap_or_default();
        candidates
            .iter()
            .filter_map(|name| {
                self.store.get(&ObjectRef::new_with(name, self.resource.clone()).within(&namespace))
            })
            .filter(|other| other.metadata.uid != object.metadata.uid && names(other) == names(object))
            .filter(|other| other.metadata.deletion_timestamp.is_none())
            .collect()
    }

    fn index(&self) -> MutexGuard<'_, ObjectsByDeclaredName> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(object: &DynamicObject) -> [String; 3] {
    names(object).map(str::to_owned)
}

fn insert(index: &mut ObjectsByDeclaredName, object: &DynamicObject) {
    index.entry(key(object)).or_default().insert(object.name_any());
}

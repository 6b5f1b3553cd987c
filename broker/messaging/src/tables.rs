//! The memory of hash tables. An estimate never depends on the capacity of a table, which differs between replicas.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

/// The bytes of a hash table with this number of entries. A table that has just doubled is 7/16 full.
pub(crate) fn table_bytes<K, V, S>(table: &HashMap<K, V, S>) -> usize {
    table.len() * (size_of::<(K, V)>() + 1) * 5 / 2
}

/// Gives back the memory of a hash table that has lost most of its entries.
pub(crate) fn shrink_if_sparse<K: Eq + Hash, V, S: BuildHasher>(table: &mut HashMap<K, V, S>) {
    if is_sparse(table.len(), table.capacity()) {
        table.shrink_to_fit();
    }
}

/// Whether a collection should shrink. One that has just grown or shrunk is not sparse, so it does not alternate.
pub(crate) const fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 3 * len + 8
}

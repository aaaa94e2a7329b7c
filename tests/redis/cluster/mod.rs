//! No reply leads a client past the gate: in a cluster, among replicas, and at Sentinel.

mod addresses;
mod fencing;
mod nodes;

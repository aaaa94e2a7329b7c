//! `hold --follow`: a service that runs its own election gets the number of its term, and no other.

mod etcd;
mod queues;
mod zookeeper;

//! Search on a single server. `cluster::admin` has the queries over a cluster.

mod aggregate;
mod chinese;
mod indexes;
mod lifecycle;
mod limits;

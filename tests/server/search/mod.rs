//! Search on a single server. `cluster::admin` has the queries over a cluster.

mod aggregate;
mod chinese;
mod indexes;
mod lifecycle;
mod limits;

const TIMEOUT: &str = "Timeout limit was reached. Narrow the query, or raise TIMEOUT or 'search-timeout'";

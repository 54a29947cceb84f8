//! The module's name and directives.
//!
//! The version is that of Redis Stack 7.4, and the directives are those of Redis 8. Their defaults differ where those of
//! Redis make an answer incomplete. The `search-*` directives that have no effect here are listed in `config::newer`.
//!
//! Counterpart in C Redis: `config.c` of RediSearch.

use redstart_store::config::Directive;

use crate::Module;

pub(crate) const MODULE: Module = Module {
    name: "search",
    version: 21015,
    files: &["redisearch.so", "libsearch.so"],
    directives: &[
        CURSOR_MAX_IDLE,
        DEFAULT_DIALECT,
        INDEX_CURSOR_LIMIT,
        MAX_AGGREGATE_RESULTS,
        MAX_EXPANSIONS,
        MAX_SEARCH_RESULTS,
        MIN_PREFIX,
        ON_TIMEOUT,
        TIMEOUT,
    ],
    arguments: &[
        ("CURSOR_MAX_IDLE", CURSOR_MAX_IDLE),
        ("DEFAULT_DIALECT", DEFAULT_DIALECT),
        ("INDEX_CURSOR_LIMIT", INDEX_CURSOR_LIMIT),
        ("MAXAGGREGATERESULTS", MAX_AGGREGATE_RESULTS),
        ("MAXEXPANSIONS", MAX_EXPANSIONS),
        ("MAXPREFIXEXPANSIONS", MAX_EXPANSIONS),
        ("MAXSEARCHRESULTS", MAX_SEARCH_RESULTS),
        ("MINPREFIX", MIN_PREFIX),
        ("ON_TIMEOUT", ON_TIMEOUT),
        ("TIMEOUT", TIMEOUT),
    ],
};

pub(crate) const CURSOR_MAX_IDLE: Directive = Directive::module_integer("search-cursor-max-idle", 300_000, 1, u32::MAX)
    .help("Milliseconds after which an unused cursor of `FT.AGGREGATE` is deleted.");
pub(crate) const DEFAULT_DIALECT: Directive =
    Directive::module_integer("search-default-dialect", 1, 1, 4).help("The dialect of a query without `DIALECT`.");
pub(crate) const INDEX_CURSOR_LIMIT: Directive =
    Directive::module_integer("search-index-cursor-limit", 128, 0, u32::MAX).help("The most cursors of one index.");
pub(crate) const MAX_AGGREGATE_RESULTS: Directive = Directive::module_limit("search-max-aggregate-results", 1 << 31)
    .help("The most results of `FT.AGGREGATE` (-1: no limit).");
pub(crate) const MAX_EXPANSIONS: Directive =
    Directive::module_integer("search-max-prefix-expansions", NO_EXPANSION_LIMIT, 1, u32::MAX)
        .help("The most terms that a prefix or another pattern expands to (by default all).");
pub(crate) const NO_EXPANSION_LIMIT: u32 = u32::MAX;
pub(crate) const MAX_SEARCH_RESULTS: Directive = Directive::module_limit("search-max-search-results", 1_000_000)
    .help("The most results of `FT.SEARCH` (-1: no limit).");
pub(crate) const MIN_PREFIX: Directive = Directive::module_integer("search-min-prefix", 1, 1, u32::MAX)
    .help("The fewest bytes that a prefix, suffix or infix needs to match anything.");
/// `return-strict` differs from `return` only in RediSearch, whose queries can run on threads.
pub(crate) const ON_TIMEOUT: Directive = Directive::module_text("search-on-timeout", "fail", |text| {
    let policy = ["return", "fail", "return-strict"].into_iter().find(|policy| policy.eq_ignore_ascii_case(text));
    Ok(policy.ok_or("argument(s) must be one of the following: return, fail, return-strict")?.to_owned())
})
.help("What a query does when it [runs out of time](search.md#directives): `fail`, or `return` partial results.");
pub(crate) const TIMEOUT: Directive = Directive::module_integer("search-timeout", 500, 0, u32::MAX)
    .help("The time limit in milliseconds of a query without `TIMEOUT` (0: none).");

//! The files of the web page, embedded in the program.
//!
//! Invariants: the files contain no data of a server, so they are served without the token. The browser loads nothing
//! from another origin, runs no inline script and never parses a string as markup.

/// The header that enforces the invariants. With Trusted Types, an assignment to `innerHTML` throws an exception.
pub const SECURITY_HEADER: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'\r\n";

#[derive(Debug, PartialEq, Eq)]
pub struct Asset {
    name: &'static str,
    pub body: &'static str,
}

macro_rules! assets {
    ($($name:literal),* $(,)?) => { &[$(Asset { name: $name, body: include_str!(concat!("assets/", $name)) }),*] };
}

static ASSETS: &[Asset] = assets![
    "index.html",
    "icon.svg",
    "style.css",
    "main.js",
    "charts.js",
    "dom.js",
    "format.js",
    "history.js",
    "memory.js",
    "stalls.js",
    "status.js",
    "tables.js",
    "timeline.js",
    "topology.js",
    "uplot/LICENSE",
    "uplot/uPlot.esm.js",
    "uplot/uPlot.min.css",
];

impl Asset {
    /// Returns the file for the path of a request.
    pub fn find(path: &str) -> Option<&'static Asset> {
        let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
        ASSETS.iter().find(|asset| asset.name == name)
    }

    pub fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Browsers without Trusted Types depend on this.
    #[test]
    fn no_script_parses_markup() {
        for asset in ASSETS {
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
                assert!(!asset.body.contains(word), "{word} in {}", asset.name);
            }
        }
    }
}

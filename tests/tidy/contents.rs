//! Rules for the structure of the manual: the table of contents lists every page, and the steps at the top of a task's page
//! stay short. Words are counted as `wc -w` counts them.

use crate::source::{Finding, Source};

const CONTENTS: &str = "docs/README.md";
/// The parts of the table of contents that describe tasks.
const TASK_PARTS: &[&str] = &["Start", "Operating"];
/// The steps of a page end at this heading.
const RULES: &str = "\n## Rules and limits\n";

/// Returns the part of a page before its rules, or the whole page if it has none.
pub fn steps(page: &str) -> &str {
    page.split_once(RULES).map_or(page, |(steps, _)| steps)
}

/// Returns the pages under `docs/` that the table of contents lacks.
pub fn unlisted(pages: &[Source]) -> Vec<Finding> {
    let contents = contents(pages);
    let manual = pages.iter().filter(|page| page.path.starts_with("docs/") && page.path != CONTENTS);
    let missing = manual.filter(|page| part_of(page, contents).is_none());
    missing.map(|page| page.finding(1, format!("the page has no row in {CONTENTS}"))).collect()
}

/// Returns the pages whose steps exceed their word limit.
pub fn too_long(pages: &[Source]) -> Vec<Finding> {
    let contents = contents(pages);
    let mut findings = Vec::new();
    for page in pages {
        let words = steps(&page.text).split_whitespace().count();
        let is_task = part_of(page, contents).is_some_and(|part| TASK_PARTS.contains(&part));
        let limit = match page.path.as_str() {
            "README.md" => 700,
            "docs/production.md" => 1900,
            _ if is_task => 1500,
            _ => continue,
        };
        if words > limit {
            findings.push(page.finding(1, format!("the steps have {words} words, and may have {limit}")));
        }
    }
    findings
}

fn contents(pages: &[Source]) -> &Source {
    let contents = pages.iter().find(|page| page.path == CONTENTS).unwrap();
    for part in TASK_PARTS {
        assert!(contents.text.contains(&format!("\n## {part}\n")), "{CONTENTS} lacks the part {part}");
    }
    contents
}

/// Returns the heading under which the table of contents has a row for `page`.
fn part_of<'a>(page: &Source, contents: &'a Source) -> Option<&'a str> {
    let link = format!("]({}) |", page.path.strip_prefix("docs/")?);
    contents.text.split("\n## ").find(|part| part.contains(&link))?.lines().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a manual with one long reference page, and with task pages of these lengths.
    fn manual(lengths: &[usize]) -> Vec<Source> {
        let mut contents = "\n## Reference\n| [R](r.md) |\n## Start\n\n## Operating\n".to_owned();
        let mut pages = vec![Source::new("docs/r.md", &"word ".repeat(30_000))];
        for (number, &length) in lengths.iter().enumerate() {
            contents += &format!("| [Task]({number}.md) |\n");
            pages.push(Source::new(&format!("docs/{number}.md"), &"word ".repeat(length)));
        }
        pages.push(Source::new(CONTENTS, &contents));
        pages
    }

    fn paths(findings: Vec<Finding>) -> Vec<String> {
        findings.into_iter().map(|finding| finding.path).collect()
    }

    #[test]
    fn long_task_page_is_found() {
        assert_eq!(paths(too_long(&manual(&[1500, 1501]))), ["docs/1.md"]);
    }

    #[test]
    fn rules_do_not_count_as_steps() {
        let mut pages = manual(&[1500, 1501]);
        pages[1..=2].iter_mut().for_each(|page| page.text += &format!("{RULES}{}", "word ".repeat(5000)));
        assert_eq!(paths(too_long(&pages)), ["docs/1.md"]);
    }

    #[test]
    fn unlisted_page_is_found() {
        let mut pages = manual(&[1]);
        pages.push(Source::new("docs/new.md", ""));
        assert_eq!(paths(unlisted(&pages)), ["docs/new.md"]);
    }
}

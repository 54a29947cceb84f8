//! Requires a sample in `tests/data/formats/` for each type that implements `Codec`, and for each variant of a message.

use crate::source::{Finding, Source, Token, closing, follows};

/// Implements `Codec` only for the types that the others consist of.
const CODEC: &str = "src/base/codec.rs";
/// The enums in messages that do not use `Codec`, each after the group of its samples.
pub const OTHER_ENUMS: &[(&str, &str)] = &[("bus", "ReconfigMsg"), ("bus", "GroupRequest"), ("lease", "LeaseCommand")];

/// Returns the variants of the type `name`, none for a struct, or `None` if `source` does not define the type.
fn variants<'a>(source: &'a Source, name: &str) -> Option<Vec<Token<'a>>> {
    let tokens = source.text.contains(name).then(|| source.tokens())?;
    let at = tokens.windows(2).position(|pair| matches!(pair[0].text, "enum" | "struct") && pair[1].text == name)?;
    let mut found = Vec::new();
    if tokens[at].text == "enum" {
        let mut at = (at..tokens.len()).find(|at| tokens[*at].text == "{")? + 1;
        while tokens[at].text != "}" {
            match tokens[at].text {
                "(" | "[" | "{" => at = closing(&tokens, at),
                word if word.starts_with(char::is_uppercase) => found.push(tokens[at]),
                _ => {}
            }
            at += 1;
        }
    }
    Some(found)
}

/// Reports the variants of the type `name` that have no sample. The first definition in `sources` applies.
fn missing_variants(sources: &[&Source], samples: &[Source], group: &str, name: &str) -> Vec<Finding> {
    let definition = sources.iter().find_map(|source| Some((source, variants(source, name)?)));
    let (source, variants) = definition.unwrap_or_else(|| panic!("the definition of {name} is not found"));
    let files = samples.iter().filter(|file| file.path.ends_with(&format!("/{group}.{name}.txt")));
    let values = files.flat_map(|file| file.text.lines()).filter_map(|line| line.strip_prefix("value "));
    let sampled: Vec<&str> = values.filter_map(|value| value.split([' ', '(']).next()).collect();
    let missing = variants.iter().filter(|variant| !sampled.contains(&variant.text));
    missing
        .map(|it| source.finding(it.line, format!("{name}::{} needs a sample in tests/data/formats", it.text)))
        .collect()
}

pub fn check(sources: &[Source], samples: &[Source], other_enums: &[(&str, &str)]) -> Vec<Finding> {
    let all: Vec<&Source> = sources.iter().collect();
    let mut findings: Vec<Finding> =
        other_enums.iter().flat_map(|(group, name)| missing_variants(&all, samples, group, name)).collect();
    let may_implement = |source: &&Source| source.text.contains("codec!") || source.text.contains("Codec for");
    for source in sources.iter().filter(may_implement).filter(|source| source.path != CODEC) {
        let tokens = source.tokens();
        let test = (0..tokens.len()).find(|at| follows(&tokens, *at, &["codec_samples", "!"]));
        let tested = test.map_or(&[][..], |at| &tokens[at + 3..closing(&tokens, at + 2)]);
        for at in 0..tokens.len() {
            let Token { text: name, line } = match () {
                () if follows(&tokens, at, &["codec", "!"]) => tokens[at + 4],
                () if follows(&tokens, at, &["Codec", "for"]) => tokens[at + 2],
                () => continue,
            };
            if tested.iter().any(|token| token.text == name) {
                findings.extend(missing_variants(&[&[source], &all[..]].concat(), samples, tested[0].text, name));
            } else {
                findings.push(source.finding(line, format!("{name} is a wire format: list it in `codec_samples!`")));
            }
        }
    }
    findings
}

#[test]
fn types_and_variants_without_samples_are_reported() {
    let samples = [Source::new("values/g.A.txt", "value One(Two)\n")];
    let count = |code: &str| check(&[Source::new("src/a.rs", code)], &samples, &[]).len();
    assert_eq!(count("enum A { #[default] One(B) } impl Codec for A {} codec_samples!(g: A);"), 0);
    assert_eq!(count("enum A { One(B), Two { c: C } } impl Codec for A {} codec_samples!(g: A);"), 1);
    assert_eq!(count("codec!(struct B { b }); impl Codec for C {} codec_samples!(g: A);"), 2);
    assert_eq!(check(&[Source::new("src/a.rs", "enum A { One, Two }")], &samples, &[("g", "A")]).len(), 1);
}

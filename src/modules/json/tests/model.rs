//! Applies random updates to a `Node` and to a `serde_json::Value`, and compares the two.
//!
//! The sizes of the values are chosen so that containers often change between the packed encoding and a tree.

use redstart_base::rng::Rng;
use serde_json::{Map, Value};

use super::{parse, show};
use crate::json::node::Node;
use crate::json::update::{SetCondition, SetPlan, Targets};
use crate::json::{Budget, Path, text};

fn random_name(rng: &mut Rng) -> String {
    let len = if rng.below(200) == 0 { 2100 } else { 1 };
    format!("m{:0len$}", rng.below(100))
}

fn random_value(rng: &mut Rng, depth: usize) -> Value {
    let len = [0, 1, 2, 3, 3, 63, 65, 127][rng.index(if depth == 0 { 8 } else { 5 })];
    match rng.below(if depth < 2 { 8 } else { 5 }) {
        0 => [Value::Null, true.into(), false.into()][rng.index(3)].clone(),
        1 | 2 => (rng.next_u64() as i64 >> rng.below(64)).into(),
        3 => (rng.below(1000) as f64 / 8.0).into(),
        4 => "s".repeat(if rng.below(12) == 0 { rng.index(2300) } else { rng.index(5) }).into(),
        5 => (0..len).map(|_| random_value(rng, depth + 1)).collect(),
        _ => Value::Object((0..len).map(|_| (random_name(rng), random_value(rng, depth + 1))).collect()),
    }
}

/// Returns a random value within `value`, and appends its steps to `path`.
fn random_descendant<'v>(rng: &mut Rng, value: &'v mut Value, path: &mut String) -> &'v mut Value {
    let len = value.as_array().map(Vec::len).or(value.as_object().map(Map::len)).unwrap_or(0);
    if len == 0 || rng.below(3) == 0 {
        return value;
    }
    let index = rng.index(len);
    let (step, child) = match value {
        Value::Array(array) => (format!("[{index}]"), &mut array[index]),
        _ => value
            .as_object_mut()
            .unwrap()
            .iter_mut()
            .nth(index)
            .map(|(name, child)| (format!(".{name}"), child))
            .unwrap(),
    };
    path.push_str(&step);
    random_descendant(rng, child, path)
}

fn merge_model(target: &mut Value, patch: &Value) {
    let Value::Object(members) = patch else { return *target = patch.clone() };
    let mut object = target.as_object().cloned().unwrap_or_default();
    for (name, value) in members {
        if value.is_null() {
            object.remove(name);
        } else {
            merge_model(object.entry(name).or_insert(Value::Null), value);
        }
    }
    *target = object.into();
}

fn targets(root: &Node, path: &str) -> Targets {
    let path = Path::parse(path.as_bytes()).unwrap();
    Targets::find(root.as_ref(), &path, &mut Budget::UNLIMITED.clone(), &mut |_| Ok(true)).unwrap()
}

fn delete(root: &mut Node, path: &str) {
    let mut targets = targets(root, path);
    targets.keep_outermost();
    targets.iter().for_each(|(_, location)| root.remove(location));
}

/// Sets a value. Before that, checks that the same update can be undone.
fn set(root: &mut Node, path: &str, value: &Value) {
    let (path, value) =
        (Path::parse(path.as_bytes()).unwrap(), text::parse(value.to_string().as_bytes(), None).unwrap());
    let plan =
        SetPlan::new(root.as_ref(), &path, &value, SetCondition::Always, &mut Budget::UNLIMITED.clone()).unwrap();
    let before = show(root);
    let replaced = plan.set_reversibly(root, &value.node);
    plan.undo(root, replaced);
    assert_eq!(show(root), before);
    plan.set(root, value.node);
}

fn random_update(rng: &mut Rng, root: &mut Node, model: &mut Value) {
    let mut path = String::from("$");
    let (target, name) = (random_descendant(rng, model, &mut path), random_name(rng));
    let value_depth = rng.index(3);
    let value = random_value(rng, value_depth);
    let node = parse(&value.to_string());
    match (target, rng.below(8)) {
        (Value::Array(array), 0..3) => {
            let index = rng.index(array.len() + 1);
            targets(root, &path).edit(root, |array| array.insert_elements(index, std::slice::from_ref(&node)));
            array.insert(index, value);
        }
        (Value::Array(array), 3..6) => {
            let start = rng.index(array.len() + 1);
            let end = array.len().min(start + rng.index(4));
            delete(root, &format!("{path}[{start}:{end}]"));
            array.drain(start..end);
        }
        (Value::Array(array), 6) if !array.is_empty() && array.len() < 5 => {
            set(root, &format!("{path}[*]"), &value);
            array.fill(value);
        }
        (Value::Object(object), 0..3) => {
            set(root, &format!("{path}.{name}"), &value);
            object.insert(name, value);
        }
        (Value::Object(object), 3..6) => {
            delete(root, &format!("{path}['{name}','m1','m2']"));
            object.retain(|member, _| ![name.as_str(), "m1", "m2"].contains(&member.as_str()));
        }
        (Value::String(string), 0..6) => {
            let suffix = "t".repeat(rng.index(700));
            targets(root, &path).edit(root, |string| string.append_to_string(suffix.as_bytes()));
            string.push_str(&suffix);
        }
        (target, 0..7) => {
            targets(root, &path).edit(root, |target| target.merge(node.as_ref()));
            merge_model(target, &value);
        }
        (target, _) => {
            set(root, &path, &value);
            *target = value;
        }
    }
}

#[test]
fn json_random_updates_match_a_model() {
    let mut conversions = 0;
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut model = random_value(&mut rng, 0);
        let mut root = parse(&model.to_string());
        for step in 0..100 {
            let was_packed = matches!(root, Node::Packed(_));
            random_update(&mut rng, &mut root, &mut model);
            root.check_invariants();
            assert!(serde_json::from_str::<Value>(&show(&root)).unwrap() == model, "seed {seed}, step {step}");
            conversions += usize::from(was_packed != matches!(root, Node::Packed(_)));
        }
    }
    assert!(conversions > 40, "{conversions}");
}

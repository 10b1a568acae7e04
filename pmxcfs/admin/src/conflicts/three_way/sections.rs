//! Combines two edits of a section, key by key. What the offline side has not changed stays as the cluster has it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, anyhow, bail};

use super::{
    SAME_LINES, lines,
    outline::{Item, Key, MAIN},
    sets::Set,
};

/// The items of a section by their keys. A key can repeat, and all its items then make one value.
type Values<'a> = BTreeMap<&'a Key, Vec<&'a Item>>;

fn values(section: &Item) -> Values<'_> {
    let mut values = Values::new();
    for item in &section.items {
        values.entry(&item.key).or_default().push(item);
    }
    values
}

fn is_like(one: &[&Item], other: &[&Item]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(one, other)| one.is_like(other))
}

/// `sides`: the common, the cluster's and the offline version. `name`: that of the section, empty for the file.
pub(super) fn merge(sides: [&Item; 3], name: &str) -> Result<Item> {
    let [_, ours, theirs] = sides;
    let all = sides.map(values);
    // What takes the place of the cluster's items, and the keys whose items go where the offline side has them.
    let (mut replaced, mut placed) = (BTreeMap::new(), BTreeSet::new());
    for key in BTreeSet::from_iter(all.iter().flat_map(Values::keys).copied()) {
        let [old, own, other] = all
            .each_ref()
            .map(|it| it.get(key).map_or(&[][..], |it| it));
        if is_like(other, old) || is_like(other, own) {
            continue;
        }
        let new = match (own, other) {
            ([own], [other]) if old.len() == 1 && is_same_section([old[0], own, other]) => {
                vec![merge([old[0], own, other], &own.name_in(name))?]
            }
            _ if !is_like(own, old) && *key == Key::None && !is_one_block(ours, key) => {
                bail!("both sides have changed comments in {}", place(name))
            }
            _ if !is_like(own, old) => combined(key, [old, own, other], name)?,
            ([_], [other]) => vec![(*other).clone()],
            _ => {
                placed.insert(key);
                Vec::new()
            }
        };
        replaced.insert(key, new);
    }
    let mut items = Vec::new();
    for item in &ours.items {
        let Some(new) = replaced.get_mut(&item.key) else {
            items.push(item.clone());
            continue;
        };
        if let Some(first) = new.first_mut() {
            first.gap.clone_from(&item.gap);
        }
        items.append(new);
    }
    let padding = match ours.items.is_empty() {
        true => theirs.padding.clone(),
        false => ours.padding.clone(),
    };
    Ok(Item {
        items: with_placed(items, theirs, &placed),
        padding,
        ..ours.clone()
    })
}

fn is_same_section([old, own, other]: [&Item; 3]) -> bool {
    old.is_section() && own.has_line_of(old) && other.has_line_of(old)
}

/// Whether the items with a key follow each other, so that others can take their place.
fn is_one_block(section: &Item, key: &Key) -> bool {
    let blocks = section.items.chunk_by(|one, other| one.key == other.key);
    blocks.filter(|block| block[0].key == *key).count() <= 1
}

fn place(name: &str) -> String {
    match name {
        "" => format!("the {MAIN}"),
        name => format!("'{name}'"),
    }
}

/// The items of a key that both sides have changed.
fn combined(key: &Key, sides: [&[&Item]; 3], name: &str) -> Result<Vec<Item>> {
    let place = place(name);
    if let Some(item) = combined_set(sides) {
        return Ok(vec![item]);
    }
    match (key, sides) {
        (Key::None, [_, own, _]) => {
            let text = |side: &[&Item]| side.iter().flat_map(|it| it.line.clone()).collect();
            let texts: [Vec<u8>; 3] = sides.map(text);
            let merged = lines::merge(texts.each_ref().map(Vec::as_slice), <[u8]>::trim_ascii_end);
            let merged = merged.zip(own.first());
            let (merged, first) = merged.with_context(|| format!("{SAME_LINES} in {place}"))?;
            let item = |line: &[u8]| Item {
                line: line.to_vec(),
                gap: None,
                ..(*first).clone()
            };
            Ok(lines::split(&merged).map(item).collect())
        }
        (_, sides) => {
            let item = sides.into_iter().flatten().next();
            let item = item.map_or("", |item| &item.name);
            Err(match (key, name) {
                (Key::Section(_), "") => anyhow!("both sides have changed '{item}'"),
                _ => anyhow!("both sides have changed '{item}' in {place}"),
            })
        }
    }
}

fn combined_set(sides: [&[&Item]; 3]) -> Option<Item> {
    let [[old], [own], [other]] = sides else {
        return None;
    };
    let line = Set::merge(&[old.set()?, own.set()?, other.set()?])?.line();
    Some(Item {
        line,
        ..(*own).clone()
    })
}

/// Adds the offline side's items with these keys, each after what precedes it there. A new section comes after
/// those that the cluster has added at the same place.
fn with_placed(items: Vec<Item>, theirs: &Item, keys: &BTreeSet<&Key>) -> Vec<Item> {
    let known = values(theirs);
    // Comments can be anywhere, and mark a place only by their text.
    let mark = |item: &'_ Item| {
        let line = (item.key == Key::None).then(|| item.line.trim_ascii().to_vec());
        (item.key.clone(), line)
    };
    let ends: BTreeMap<_, usize> = items.iter().map(mark).zip(1..).collect();
    let (mut added, mut at) = (BTreeMap::<usize, Vec<Item>>::new(), 0);
    for item in &theirs.items {
        if !keys.contains(&item.key) {
            at = ends.get(&mark(item)).map_or(at, |end| at.max(*end));
            continue;
        }
        let is_new_section = |it: &Item| it.is_section() && !known.contains_key(&it.key);
        while item.is_section() && items.get(at).is_some_and(is_new_section) {
            at += 1;
        }
        added.entry(at).or_default().push(item.clone());
    }
    let mut all = added.remove(&0).unwrap_or_default();
    for (end, item) in (1..).zip(items) {
        all.push(item);
        all.extend(added.remove(&end).into_iter().flatten());
    }
    all
}

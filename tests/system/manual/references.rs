//! Checks that every test, message and page that docs/ refers to really exists.

use super::page::root;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Prefixes of the errors in docs/run/troubleshooting.md that come from the server, not from Redoubt.
const SERVER_ERROR_PREFIXES: [&str; 4] = ["BUSY ", "NOAUTH ", "NOREPLICAS ", "READONLY "];

/// Returns the files below `dir` whose names end with `suffix`. Skips hidden directories, `target` and `node_modules`.
fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.file_type().unwrap().is_dir() {
            found.extend(name.ends_with(suffix).then(|| entry.path()));
        } else if !name.starts_with('.') && name != "target" && name != "node_modules" {
            found.extend(files(&entry.path(), suffix));
        }
    }
    found
}

/// Returns the hazard numbers at the start of a function's name, such as 4 and 7 for `h04_h07_a_disk_rots`.
fn hazards_of(name: &str) -> impl Iterator<Item = u8> {
    name.split('_')
        .map_while(|word| word.strip_prefix('h')?.parse().ok())
}

/// Returns all sources as one text, with continued string literals joined into one line.
fn all_text(root: &Path) -> String {
    let mut all = String::new();
    for file in files(root, ".rs") {
        let mut is_continued = false;
        for line in fs::read_to_string(&file).unwrap().lines() {
            let line = if is_continued { line.trim_start() } else { line };
            is_continued = line.ends_with('\\');
            all.push_str(line.strip_suffix('\\').unwrap_or(line));
            if !is_continued {
                all.push('\n');
            }
        }
    }
    all.replace("\\\"", "\"")
}

#[test]
fn the_documented_hazards_are_exactly_the_tested_hazards() {
    let page = fs::read_to_string(root().join("docs/internals/hazards.md")).unwrap();
    let number = |line: &str| line.strip_prefix("## H")?.split_once(": ")?.0.parse().ok();
    let listed: BTreeSet<u8> = page.lines().filter_map(number).collect();
    let tested: BTreeSet<u8> = all_text(root()).split("fn ").flat_map(hazards_of).collect();
    assert!(!listed.is_empty());
    assert_eq!(listed, tested);
}

/// In docs/run/troubleshooting.md, the first column of each table quotes messages. `…` stands for the variable parts of a message.
#[test]
fn every_message_in_troubleshooting_exists_in_the_sources() {
    let page = fs::read_to_string(root().join("docs/run/troubleshooting.md")).unwrap();
    let source_text = all_text(root());
    let mut checked_parts = 0;
    for row in page.lines().filter(|line| line.starts_with("| `")) {
        let cell = row.split(" | ").next().unwrap();
        for message in cell.split('`').skip(1).step_by(2) {
            if SERVER_ERROR_PREFIXES.iter().any(|word| message.starts_with(word)) {
                continue;
            }
            for part in message.split('…').map(str::trim).filter(|part| part.len() > 3) {
                assert!(source_text.contains(part), "no program says {part:?}");
                checked_parts += 1;
            }
        }
    }
    assert!(checked_parts > 10, "{checked_parts} parts of messages were found");
}

#[test]
fn the_index_lists_every_page() {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md")).unwrap();
    for page in files(&docs, ".md") {
        let path = page.strip_prefix(&docs).unwrap().to_str().unwrap();
        let is_listed = path == "README.md" || index.contains(&format!("]({path})"));
        assert!(is_listed, "docs/README.md lacks {path}");
    }
}

/// Returns the link anchors of a page's headings.
fn headings(page: &str) -> BTreeSet<String> {
    let mut in_code = false;
    let mut found = BTreeSet::new();
    for line in page.lines() {
        in_code ^= line.starts_with("```");
        if let (false, Some((_, heading))) = (in_code || !line.starts_with('#'), line.split_once(' ')) {
            let name = heading.to_lowercase().replace(' ', "-");
            found.insert(
                name.chars()
                    .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
                    .collect(),
            );
        }
    }
    found
}

#[test]
fn links_between_pages_lead_somewhere() {
    let pages = files(root(), ".md");
    assert!(pages.len() > 30, "only {} pages were found", pages.len());
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        for link in text.split("](").skip(1) {
            let link = link.split(')').next().unwrap();
            if link.contains("://") {
                continue;
            }
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.with_file_name(file),
            };
            assert!(target.exists(), "{} links to {link}", page.display());
            let has_heading =
                heading.is_empty() || headings(&fs::read_to_string(&target).unwrap()).contains(heading);
            assert!(has_heading, "{} links to {link}", page.display());
        }
    }
}

//! The README and the pages under `docs/`: short, complete, linked, and with examples that work.

use std::fs;

use crate::dist::{highlander, promtool, read, root, scratch};
use crate::links::{broken, pages};

/// The README is a first look at the project; the reference belongs to the pages.
const README_LINES_MAX: usize = 120;

#[test]
fn the_readme_is_short_and_names_every_page() {
    let readme = read("README.md");
    assert!(readme.lines().count() <= README_LINES_MAX, "{} lines", readme.lines().count());
    let folder = root().join("docs");
    let mut count = 0;
    for page in pages(&root()).iter().filter(|page| page.parent() == Some(&folder)) {
        let name = page.file_name().expect("a file").to_string_lossy();
        assert!(readme.contains(&format!("| [{name}](docs/{name}) |")), "{name} is not named");
        count += 1;
    }
    assert!(count > 5, "only {count} pages were found");
}

#[test]
fn every_link_between_pages_leads_to_a_file_and_a_heading() {
    let broken = broken(&root());
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Examples whose fence names a file: ```` ```yaml NAME ````.
fn examples(text: &str) -> Vec<(&str, &str)> {
    let blocks = text.split("```yaml ").skip(1);
    blocks.filter_map(|block| block.split("\n```").next()?.split_once('\n')).collect()
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs promtool")]
fn every_whole_configuration_in_the_pages_is_good() {
    let mut count = 0;
    for page in pages(&root()) {
        let text = fs::read_to_string(&page).expect("a readable page");
        for (number, (name, example)) in examples(&text).into_iter().enumerate() {
            count += 1;
            let page = page.file_stem().expect("a page has a name").to_string_lossy();
            let folder = scratch(&format!("example-{page}-{number}"));
            // Files that examples name.
            fs::write(folder.join("password"), "geheim\n").expect("a new file");
            fs::write(folder.join("keys"), "A".repeat(43) + "=\n").expect("a new file");
            let here = folder.to_string_lossy();
            let example = example.replace("/var/lib/highlander", &here) + "\n";
            let file = folder.join(name);
            fs::write(&file, &example).expect("a new file");
            let file = file.to_string_lossy();
            if example.contains("scrape_configs:") {
                promtool(&["check", "config", &file]);
            } else {
                let (code, output) = highlander(&["check", &file]);
                assert_eq!(code, Some(0), "{page}, {name}: {output}");
            }
        }
    }
    assert!(count > 5, "only {count} examples were read");
}

#[test]
fn the_page_about_fuzzing_names_every_target() {
    let (page, targets) = (read("fuzz/README.md"), root().join("fuzz/seeds"));
    let files = fs::read_dir(targets).expect("a readable folder").flatten();
    let names = files.filter_map(|it| Some(it.path().file_stem()?.to_string_lossy().into_owned()));
    let unnamed: Vec<String> =
        names.filter(|it| !page.contains(&format!("\n| `{it}` |"))).collect();
    assert_eq!(unnamed, Vec::<String>::new());
}

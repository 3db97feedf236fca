//! Decides which image of the manifests is built from which directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use trierarch_images::Reference;

/// Returns the full name of an image without its tag and digest.
pub fn repository(image: &str) -> Option<String> {
    Reference::parse(image).ok().map(|reference| reference.repository())
}

/// Returns the last part of a repository's name.
pub fn short_name(repository: &str) -> &str {
    repository.rsplit('/').next().unwrap_or(repository)
}

/// Returns whether [`assign`] has chosen `directory` only because there is one image and one Containerfile.
pub fn is_guess(repository: &str, directory: &Path, given: &[(String, PathBuf)]) -> bool {
    given.is_empty() && !has_name(directory, short_name(repository))
}

fn has_name(directory: &Path, name: &str) -> bool {
    directory
        .file_name()
        .is_some_and(|last| last.eq_ignore_ascii_case(name))
}

/// Returns the build context of each repository that is built. `directories` are those with a Containerfile, and
/// `given` are the values of `--image`.
pub fn assign(
    repositories: &BTreeSet<String>,
    directories: &[PathBuf],
    given: &[(String, PathBuf)],
) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let names = Vec::from_iter(repositories.iter().map(|repository| short_name(repository))).join(", ");
    ensure!(
        !names.is_empty(),
        "the manifests use no image: add a workload, such as a Deployment"
    );
    let mut contexts = BTreeMap::new();
    for (name, directory) in given {
        // The short name is enough for an image with a registry host or an owner.
        let is_exact = repositories.contains(name);
        let matching = Vec::from_iter(
            repositories
                .iter()
                .filter(|repository| *repository == name || !is_exact && short_name(repository) == short_name(name)),
        );
        ensure!(
            matching.len() == 1,
            "--image {} does not name exactly one image of the manifests, which use: {names}",
            short_name(name)
        );
        contexts.insert(matching[0].clone(), directory.clone());
    }
    for repository in repositories {
        if contexts.contains_key(repository) {
            continue;
        }
        let name = short_name(repository);
        let matching = Vec::from_iter(
            directories
                .iter()
                .filter(|directory| has_name(directory, name) && given.iter().all(|(_, taken)| taken != *directory)),
        );
        ensure!(
            matching.len() < 2,
            "several directories named {name} have a Containerfile: choose one with --image {name}=DIR"
        );
        if let Some(&directory) = matching.first() {
            contexts.insert(repository.clone(), directory.clone());
        }
    }
    if let ([directory], Some(repository), 1) = (directories, repositories.first(), repositories.len()) {
        contexts.entry(repository.clone()).or_insert_with(|| directory.clone());
    }
    ensure!(
        !contexts.is_empty(),
        "cannot tell which image to build, because no directory with a Containerfile has the name of an image \
         ({names}): pass --image NAME=DIR"
    );
    Ok(contexts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(images: &[&str], directories: &[&str], given: &[(&str, &str)]) -> Result<String, String> {
        let repositories = images.iter().filter_map(|image| repository(image)).collect();
        let directories = Vec::from_iter(directories.iter().map(PathBuf::from));
        let given = Vec::from_iter(
            given
                .iter()
                .map(|&(name, path)| (repository(name).unwrap(), PathBuf::from(path))),
        );
        let contexts = assign(&repositories, &directories, &given).map_err(|error| error.to_string())?;
        let pairs = contexts
            .iter()
            .map(|(name, path)| format!("{}={}", short_name(name), path.display()));
        Ok(Vec::from_iter(pairs).join(" "))
    }

    #[test]
    fn an_image_is_built_from_the_directory_with_its_name() {
        let images = ["ghcr.io/me/api:3", "postgres:17", "web"];
        assert_eq!(
            assigned(&images, &["/p", "/p/api", "/p/Web"], &[]).unwrap(),
            "web=/p/Web api=/p/api"
        );
        assert_eq!(
            assigned(&images, &["/p", "/p/web"], &[("api", "/p")]).unwrap(),
            "web=/p/web api=/p"
        );
        assert_eq!(assigned(&["shop:1", "shop:2"], &["/p"], &[]).unwrap(), "shop=/p");
    }

    #[test]
    fn an_unclear_assignment_names_the_option() {
        for outcome in [
            assigned(&["shop", "postgres"], &["/p"], &[]),
            assigned(&["web"], &["/p/a/web", "/p/b/web"], &[]),
            assigned(&["web"], &["/p"], &[("shop", "/p")]),
        ] {
            assert!(outcome.unwrap_err().contains("--image"));
        }
    }
}

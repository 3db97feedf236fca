//! Finds the manifests and build contexts of an application, and decides which paths matter to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use trierarch_api::dev::APPLICATION_LABEL;
use trierarch_api::json::has;
use trierarch_images::build::ContextFilter;

use super::manifest::{self, Manifest};
use super::{sources, unread};

const MANIFEST_DIRECTORIES: [&str; 3] = ["k8s", "deploy", "manifests"];
/// How many levels of subdirectories are searched for Containerfiles.
const SEARCH_DEPTH: usize = 2;
/// The directories of dependencies and build results, which are not searched for Containerfiles.
const UNSEARCHED: [&str; 4] = ["node_modules", "target", "vendor", "venv"];

/// Where the command line says that the application is. All paths are canonical.
pub struct Layout {
    pub root: PathBuf,
    /// The manifests, and the directories of manifests.
    manifests: Vec<PathBuf>,
    /// Whether `manifests` comes from `-f`.
    is_named: bool,
    images: Vec<(String, PathBuf)>,
}

/// The application as it was last read.
pub struct Project {
    pub manifests: Vec<Manifest>,
    /// The build context of each repository.
    pub contexts: BTreeMap<String, BuildContext>,
    /// The directories with a Containerfile from which no image is built.
    pub unused: Vec<PathBuf>,
    /// The subdirectories of the manifests' directories that have manifests, which are not read.
    pub skipped: Vec<PathBuf>,
    /// The name of the only image, if neither `--image` nor a directory's name says that it is to be built.
    guessed_image: Option<String>,
}

pub struct BuildContext {
    pub directory: PathBuf,
    filter: ContextFilter,
}

impl BuildContext {
    /// Returns whether a change of this file or directory can change the image.
    pub fn depends_on(&self, path: &Path, is_directory: bool) -> bool {
        path.strip_prefix(&self.directory).is_ok_and(|relative| {
            relative.as_os_str().is_empty()
                || self.is_defined_by(path)
                || self.filter.includes(&relative.to_string_lossy(), is_directory)
        })
    }

    /// Returns whether this is the context's Containerfile or ignore file.
    pub fn is_defined_by(&self, path: &Path) -> bool {
        path.parent() == Some(self.directory.as_path()) && is_build_file(path)
    }
}

impl Layout {
    pub fn new(directory: &Path, files: &[PathBuf], images: &[(String, PathBuf)]) -> anyhow::Result<Self> {
        let canonical = |path: &Path| {
            path.canonicalize()
                .with_context(|| format!("cannot read {}", path.display()))
        };
        let root = canonical(directory)?;
        ensure!(root.is_dir(), "{} is not a directory", directory.display());
        let mut manifests = Vec::new();
        for file in files {
            manifests.push(canonical(file)?);
        }
        if files.is_empty() {
            manifests.push(root.clone());
            manifests.extend(MANIFEST_DIRECTORIES.map(|name| root.join(name)));
        }
        let mut contexts = Vec::new();
        for (name, path) in images {
            contexts.push((name.clone(), canonical(&root.join(path))?));
        }
        Ok(Self {
            root,
            manifests,
            is_named: !files.is_empty(),
            images: contexts,
        })
    }

    /// Reads the application.
    pub fn load(&self, namespace: &str) -> anyhow::Result<Project> {
        let manifests = self.read_manifests(namespace)?;
        let mut directories = Vec::new();
        self.find_containerfiles(&self.root, &mut directories);
        ensure!(
            !directories.is_empty() || !self.images.is_empty(),
            "found no Containerfile or Dockerfile in {} or its subdirectories: add one, or pass --image NAME=DIR",
            self.root.display()
        );
        let images = manifests.iter().flat_map(Manifest::images);
        let repositories = images.filter_map(sources::repository).collect();
        let mut contexts = BTreeMap::new();
        let mut guessed_image = None;
        for (repository, directory) in sources::assign(&repositories, &directories, &self.images)? {
            if sources::is_guess(&repository, &directory, &self.images) {
                guessed_image = Some(sources::short_name(&repository).to_owned());
            }
            directories.retain(|other| *other != directory);
            let filter = ContextFilter::read(&directory)?;
            contexts.insert(repository, BuildContext { directory, filter });
        }

        let skipped = self.skipped_directories()?;
        if let (Some(image), Some(directory)) = (&guessed_image, skipped.first()) {
            anyhow::bail!(
                "cannot tell whether {image} is the image to build, because the manifests in {} are not read: name \
                 each directory of manifests with -f, or the image with --image NAME=DIR",
                directory.display()
            );
        }
        Ok(Project {
            manifests,
            contexts,
            unused: directories,
            skipped,
            guessed_image,
        })
    }

    fn skipped_directories(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut below = Vec::new();
        // The subdirectories of the root are the application's source code.
        for directory in self
            .manifests
            .iter()
            .filter(|path| path.is_dir() && **path != self.root)
        {
            below.extend(unread::visible_entries(directory)?);
        }

        below.retain(|path| unread::may_have_manifests(path, &|file| self.may_be_manifest(file)));
        Ok(below)
    }

    fn read_manifests(&self, namespace: &str) -> anyhow::Result<Vec<Manifest>> {
        let mut files = BTreeSet::new();
        for path in &self.manifests {
            unread::refuse_kustomization(path)?;
            if path.is_dir() {
                let entries = unread::visible_entries(path)?.into_iter();
                files.extend(entries.filter(|file| self.may_be_manifest(file) && file.is_file()));
            } else if self.is_named {
                files.insert(path.clone());
            }
        }
        let (mut manifests, mut sources) = (Vec::new(), BTreeMap::new());
        for file in files {
            let source = file.to_string_lossy();
            let text = trierarch_console::text_file::read(&file).with_context(|| format!("cannot read {source}"))?;
            let objects = manifest::parse(&text, self.manifests.contains(&file));
            for object in objects.with_context(|| format!("cannot parse {source}"))? {
                let manifest = Manifest::new(object, &source, namespace);
                ensure!(
                    !manifest.id.name.is_empty(),
                    "a {} in {source} has no metadata.name",
                    manifest.id.kind
                );
                if let Some(other) = sources.insert(manifest.id.clone(), manifest.source.clone()) {
                    anyhow::bail!(
                        "{} is defined in both {other} and {source}: remove one, or select files with -f",
                        manifest.id
                    );
                }
                manifests.push(manifest);
            }
        }
        ensure!(
            !manifests.is_empty(),
            "found no manifests for {}: put them there or in k8s, deploy or manifests, or name them with -f",
            self.root.display()
        );
        Ok(manifests)
    }

    fn find_containerfiles(&self, directory: &Path, found: &mut Vec<PathBuf>) {
        if ContextFilter::has_containerfile(directory) {
            found.push(directory.to_owned());
        }
        for path in entries(directory).filter(|path| self.is_searched(path) && path.is_dir() && !path.is_symlink()) {
            self.find_containerfiles(&path, found);
        }
    }

    fn is_searched(&self, directory: &Path) -> bool {
        directory.strip_prefix(&self.root).is_ok_and(|relative| {
            let mut names = relative.iter().map(|name| name.to_string_lossy());
            relative.iter().count() <= SEARCH_DEPTH
                && names.all(|name| !name.starts_with('.') && !UNSEARCHED.contains(&&*name))
        })
    }

    fn may_be_manifest(&self, path: &Path) -> bool {
        let name = file_name(path);
        let has_extension = unread::has_manifest_extension(path);
        self.manifests.iter().any(|known| {
            known == path || has_extension && !name.starts_with('.') && path.parent() == Some(known.as_path())
        })
    }

    /// Returns whether the application must be read again after a change of this file or directory.
    pub fn depends_on(&self, path: &Path, is_directory: bool) -> bool {
        self.may_be_manifest(path) || is_build_file(path) || is_directory && self.is_searched(path)
    }

    /// Returns the directories at which watching starts.
    pub fn watch_roots(&self) -> Vec<PathBuf> {
        // A file's directory is watched, because an editor may replace the file.
        let manifests = self.manifests.iter().filter_map(|path| match path.is_dir() {
            true => Some(path.as_path()),
            false => path.parent(),
        });
        let contexts = self.images.iter().map(|(_, directory)| directory.as_path());
        let roots = manifests.chain(contexts).chain([self.root.as_path()]);
        roots.map(Path::to_owned).collect()
    }
}

impl Project {
    /// Fails if a guessed image would replace that of an existing stateful workload which `dev` has not deployed.
    pub fn ensure_may_replace(&self, workload: &Manifest, last_applied: Option<&Manifest>) -> anyhow::Result<()> {
        let template = last_applied.and_then(Manifest::template);
        let is_own = template.is_some_and(|pod| has(&pod["metadata"]["labels"], APPLICATION_LABEL));
        match &self.guessed_image {
            Some(image) if workload.is_stateful() && !is_own => anyhow::bail!(
                "{} already exists and keeps data, and the Containerfile may not be that of its image {image}, so \
                 nothing was changed: add the application's manifests, or restart dev with --image NAME=DIR",
                workload.id
            ),
            _ => Ok(()),
        }
    }

    /// Fails if an image that was built, from the directory in `built`, would now be pulled from a registry.
    pub fn ensure_still_builds(&self, built: &BTreeMap<String, PathBuf>) -> anyhow::Result<()> {
        for image in self.manifests.iter().flat_map(Manifest::images) {
            let pulled = sources::repository(image).filter(|repository| !self.contexts.contains_key(repository));
            if let Some(directory) = pulled.and_then(|repository| built.get(&repository)) {
                let remedy = match ContextFilter::has_containerfile(directory) {
                    true => "restart dev with --image NAME=DIR",
                    false => "restore its Containerfile or Dockerfile, or restart dev to pull the image",
                };
                anyhow::bail!(
                    "cannot build {image} from {} any more, so nothing was changed: {remedy}",
                    directory.display()
                );
            }
        }
        Ok(())
    }

    /// Returns whether a change of this file or directory can change the application.
    pub fn depends_on(&self, layout: &Layout, path: &Path, is_directory: bool) -> bool {
        let mut contexts = self.contexts.values();
        !is_temporary(&file_name(path))
            && (layout.depends_on(path, is_directory) || contexts.any(|context| context.depends_on(path, is_directory)))
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn file_name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

fn is_build_file(path: &Path) -> bool {
    let name = file_name(path);
    ["Containerfile", "Dockerfile", "dockerfile"].contains(&&*name)
        || name.ends_with(".containerignore")
        || name.ends_with(".dockerignore")
}

/// Returns whether a name belongs to version control, or to an editor's swap, lock or backup file.
fn is_temporary(name: &str) -> bool {
    const SUFFIXES: [&str; 8] = [
        "~",
        ".swp",
        ".swo",
        ".swx",
        ".kate-swp",
        ".crswap",
        "___jb_tmp___",
        "___jb_old___",
    ];
    // Vim creates 4913 to test whether it may write to a directory.
    [".git", ".hg", ".jj", ".idea", "4913"].contains(&name)
        || [".#", ".goutputstream-"].iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || name.starts_with('#') && name.ends_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_depends_only_on_its_manifests_and_build_contexts() {
        let directory = tempfile::tempdir().unwrap();
        let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{image: web}, {image: redis}]}";
        for (name, text) in [
            ("compose.yaml", "services: {}"),
            ("k8s/pod.yaml", pod),
            ("web/Dockerfile", "FROM scratch"),
            ("web/.dockerignore", "*.log\nnode_modules\nDockerfile"),
            ("tool/Containerfile", "FROM scratch"),
        ] {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let layout = Layout::new(directory.path(), &[], &[]).unwrap();
        let project = layout.load("default").unwrap();
        assert_eq!((project.manifests.len(), project.contexts.len()), (1, 1));
        assert_eq!(project.unused, [layout.root.join("tool")]);
        for (name, is_directory, expected) in [
            ("web/src/app.py", false, true),
            ("web/Dockerfile", false, true),
            ("k8s/new.yml", false, true),
            ("deploy", true, true),
            ("web/debug.log", false, false),
            ("web/node_modules", true, false),
            ("web/.git", true, false),
            ("web/.app.py.swp", false, false),
            ("web/app.py~", false, false),
            ("k8s/.#pod.yaml", false, false),
            ("README.md", false, false),
        ] {
            let path = layout.root.join(name);
            assert_eq!(project.depends_on(&layout, &path, is_directory), expected, "{name}");
        }
    }

    const DATABASE: &str = "apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {name: db}\n\
                            spec: {template: {spec: {containers: [{image: postgres}]}}}";

    /// Loads a project that has a Dockerfile, a database in `k8s/db.yaml`, and the file `other`.
    fn load_with(other: &str, named: &[&str], images: &[(String, PathBuf)]) -> anyhow::Result<Project> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("Dockerfile", "FROM scratch"),
            ("k8s/db.yaml", DATABASE),
            (other, "apiVersion: v1"),
        ] {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }

        let named = Vec::from_iter(named.iter().map(|name| root.path().join(name)));
        Layout::new(root.path(), &named, images)?.load("default")
    }

    #[test]
    fn the_image_is_not_guessed_while_manifests_are_skipped() {
        let other = "k8s/app/base/web.yaml";
        for named in [&[][..], &["k8s"]] {
            let error = load_with(other, named, &[]).err().unwrap().to_string();
            assert!(error.contains("k8s/app are not read"), "{error}");
        }

        let chosen = [super::super::parse_image("postgres=.").unwrap()];
        assert!(load_with(other, &[], &chosen).unwrap().skipped[0].ends_with("k8s/app"));
        assert!(
            load_with(other, &["k8s", "k8s/app/base"], &[])
                .unwrap()
                .skipped
                .is_empty()
        );
    }

    #[test]
    fn a_guessed_image_does_not_replace_an_existing_database() {
        let project = load_with("k8s/docs/notes.txt", &[], &[]).unwrap();
        let database = &project.manifests[0];
        let deployed_by_dev = super::super::plan::render(&project.manifests, &BTreeMap::new(), "shop");
        assert!(project.ensure_may_replace(database, None).is_err());
        assert!(project.ensure_may_replace(database, Some(database)).is_err());
        assert!(project.ensure_may_replace(database, deployed_by_dev.first()).is_ok());
    }

    #[test]
    fn a_kustomization_is_refused_unless_other_files_are_named() {
        for (file, named) in [
            ("k8s/kustomization.yaml", &[][..]),
            ("kustomization.yml", &[]),
            ("k8s/Kustomization", &["k8s"]),
            ("k8s/kustomization.yaml", &["k8s/db.yaml", "k8s/kustomization.yaml"]),
        ] {
            let error = load_with(file, named, &[]).err().unwrap().to_string();
            assert!(error.contains("does not run Kustomize"), "{error}");
            assert!(load_with(file, &["k8s/db.yaml"], &[]).is_ok());
        }
    }

    #[test]
    fn an_empty_or_unreadable_manifest_is_not_an_empty_application() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("db.yaml");
        std::fs::write(&file, DATABASE).unwrap();
        let layout = Layout::new(root.path(), std::slice::from_ref(&file), &[]).unwrap();
        assert_eq!(layout.read_manifests("default").unwrap().len(), 1);

        std::fs::write(&file, "").unwrap();
        layout.read_manifests("default").unwrap_err();

        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
        let error = layout.read_manifests("default").unwrap_err();
        assert!(error.to_string().contains("cannot read"), "{error}");
    }
}

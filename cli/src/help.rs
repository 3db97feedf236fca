//! Groups the top-level commands by subject in `--help`. The tests generate the command reference of the manual.

use clap::Command;

/// The headings of `--help`, each with its commands.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Cluster on this machine",
        &["up", "stop", "down", "node", "kubeconfig", "demo", "dev"],
    ),
    (
        "Cluster on several machines",
        &["server", "agent", "join-token", "machines", "leave"],
    ),
    (
        "Using and operating a cluster",
        &[
            "kubectl",
            "why",
            "ui",
            "backup",
            "changes",
            "undo",
            "kept",
            "move",
            "user",
            "audit",
            "raft",
            "network",
            "encryption",
            "rotate",
            "health",
            "components",
            "support",
        ],
    ),
    (
        "Images",
        &[
            "build", "images", "push", "pull", "tag", "rmi", "history", "image", "login", "logout",
        ],
    ),
    (
        "Standalone containers",
        &[
            "run", "ps", "logs", "exec", "attach", "start", "restart", "kill", "wait", "rm", "inspect", "stats", "cp",
            "volume",
        ],
    ),
    ("Other", &["envtest", "completion"]),
];

/// Replaces the flat list of commands in the help of `program` by the groups, and describes the default data
/// directories.
pub fn grouped(program: Command) -> Command {
    let (heading, literal) = (*program.get_styles().get_header(), *program.get_styles().get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (subject, names) in GROUPS {
        template += &format!("{heading}{subject}:{heading:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:10}{literal:#}  {about}\n", command.get_name());
        }
        template.push('\n');
    }
    template += &format!("{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    crate::rootless::describe_defaults(program).help_template(template)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    const INTRODUCTION: &str = "\
# Command reference

These pages are generated from the `--help` of every command. The subcommands of `trierarch kubectl` follow the real
kubectl, and `trierarch kubectl COMMAND --help` describes each.
";

    /// Hides what depends on the terminal and the environment of the test.
    fn reproducible(command: Command) -> Command {
        command
            .term_width(120)
            .mut_args(|argument| argument.hide_env_values(true))
            .mut_subcommands(reproducible)
    }

    fn section(command: &Command, level: usize) -> String {
        let (name, help) = (
            command.get_bin_name().unwrap_or("trierarch"),
            command.clone().render_long_help().to_string(),
        );
        let help = help.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
        format!("\n{} {name}\n\n```text\n{}\n```\n", "#".repeat(level), help.trim_end())
    }

    fn sections(command: &Command, level: usize) -> String {
        let is_listed =
            |child: &&Command| !child.is_hide_set() && child.get_name() != "help" && command.get_name() != "kubectl";
        section(command, level)
            + &command
                .get_subcommands()
                .filter(is_listed)
                .map(|child| sections(child, 2))
                .collect::<String>()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let program = Cli::command();
        let mut visible: Vec<_> = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(Command::get_name)
            .collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn the_command_reference_matches_the_program() {
        let mut program = reproducible(grouped(Cli::command()));
        program.build();
        let mut index = INTRODUCTION.to_owned();
        let mut pages = BTreeMap::new();
        for (subject, names) in GROUPS {
            index += &format!("\n## {subject}\n\n| Command | Purpose |\n|---|---|\n");
            for name in names {
                let command = program.find_subcommand(name).unwrap();
                index += &format!("| [`{name}`]({name}.md) | {} |\n", command.get_about().unwrap());
                pages.insert(format!("{name}.md"), sections(command, 1).trim_start().to_owned());
            }
        }
        pages.insert("README.md".to_owned(), index);

        let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap();
        let folder = Path::new(&package).join("../docs/manual/reference/commands");
        for (name, page) in &pages {
            let path = folder.join(name);
            if std::env::var_os("TRIERARCH_UPDATE_DOCS").is_some() {
                std::fs::write(&path, page).unwrap();
            }
            assert!(
                std::fs::read_to_string(&path).is_ok_and(|stored| stored == *page),
                "{} is out of date: run this test with TRIERARCH_UPDATE_DOCS=1",
                path.display()
            );
        }
        let stored = std::fs::read_dir(&folder).unwrap().count();
        assert_eq!(stored, pages.len(), "{} has a page without a command", folder.display());
    }
}

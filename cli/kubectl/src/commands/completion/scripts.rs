//! The completion script of each shell. In them, `PROGRAM` stands for the command that runs this kubectl.

use std::path::Path;

use trierarch_console::output::emit;

/// Users register `__start_kubectl` for their aliases. `COMP_WORDS` is of no use, because it is split at `=` and `:`.
const BASH: &str = r#"__start_kubectl() {
  local typed=${COMP_LINE:0:COMP_POINT} words candidate
  IFS=$' \t' read -ra words <<< "$typed"
  [[ $typed == *[[:space:]] ]] && words+=("")
  local current=${words[${#words[@]}-1]#-*=}
  COMPREPLY=()
  while IFS= read -r candidate; do
    [[ $current == *:* && $COMP_WORDBREAKS == *:* ]] && candidate=${candidate#"${current%:*}:"}
    printf -v candidate %q "$candidate"
    COMPREPLY+=("$candidate")
  done < <(PROGRAM __complete "${words[@]:1}" 2>/dev/null)
  if [[ ${COMPREPLY[0]-} == *[/=] ]]; then compopt -o nospace; fi
}
complete -o default -F __start_kubectl kubectl
"#;

const ZSH: &str = r#"#compdef kubectl
_kubectl() {
  local -a found
  found=("${(@f)$(PROGRAM __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}")
  compset -P 1 '-*='
  [[ -n ${found[1]} ]] && compadd -- $found || _files
}
compdef _kubectl kubectl
if [[ ${funcstack[1]} == _kubectl ]]; then _kubectl; fi
"#;

const FISH: &str = r#"function __kubectl_complete
  set -l words (commandline -opc)
  set -e words[1]
  set -l current (commandline -ct)
  set -l flag (string match -r -- '^-[^=]*=' "$current")
  set -l found (PROGRAM __complete $words "$current" 2>/dev/null)
  if set -q found[1]
    printf '%s\n' "$flag"$found
  else
    __fish_complete_path "$current"
  end
end
complete -c kubectl -f -a '(__kubectl_complete)'
"#;

/// Needs PowerShell 7.3, the first version that passes an empty argument to a program.
const POWERSHELL: &str = r#"Register-ArgumentCompleter -Native -CommandName kubectl -ScriptBlock {
  param($current, $command, $cursor)
  $before = $command.CommandElements | Where-Object { $_.Extent.EndOffset -lt $cursor }
  $words = @($before | Select-Object -Skip 1 | ForEach-Object { $_.Extent.Text })
  $flag = if ($current -match '^-[^=]*=') { $Matches[0] } else { '' }
  PROGRAM __complete @words "$current" 2>$null | ForEach-Object { $flag + ($_ -replace '[^\w./:=-]', '`$0') }
}
"#;

/// Arguments of `completion`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  source <(kubectl completion bash)                    enable completion in the current shell
  kubectl completion zsh > \"${fpath[1]}/_kubectl\"      install completion permanently
  kubectl completion fish | source")]
pub struct Args {
    /// Shell to print the completion script for
    #[arg(value_parser = ["bash", "zsh", "fish", "powershell"])]
    pub shell: String,
}

/// Prints the completion script for a shell.
///
/// # Errors
/// Returns an error if standard output cannot be written.
pub fn script(args: &Args) -> anyhow::Result<()> {
    let called_as = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&called_as).file_name().unwrap_or_default().to_string_lossy();
    let program = if name == "kubectl" {
        name.to_string()
    } else {
        format!("{name} kubectl")
    };

    let template = match args.shell.as_str() {
        "bash" if name != "kubectl" => format!("{BASH}alias kubectl='PROGRAM'\n"),
        "bash" => BASH.to_owned(),
        "zsh" => ZSH.to_owned(),
        "fish" => FISH.to_owned(),
        _ => POWERSHELL.to_owned(),
    };
    emit(&template.replace("PROGRAM", &program))
}

# Tab completion for covey. If covey has no candidates, bash completes file names.
_covey() {
  # COMP_WORDS is split at : and =, which would break up HOST:PORT and KEY=VALUE.
  local line=${COMP_LINE:0:COMP_POINT} words
  read -ra words <<< "$line"
  [[ $line == *[[:space:]] ]] && words+=("")
  words=("${words[@]/#\~\//$HOME/}")
  mapfile -t COMPREPLY < <("${words[0]}" __complete "${words[@]}" 2> /dev/null)
}
complete -o default -F _covey covey

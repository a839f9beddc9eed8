#compdef covey
# Tab completion for covey. If covey has no candidates, zsh completes file names.
_covey() {
  local -a candidates
  candidates=(${(f)"$(${~words[1]} __complete "${(@Q)words[1,CURRENT-1]}" "$PREFIX" 2> /dev/null)"})
  compadd -a candidates || _files
}
# This file is either loaded from $fpath as the function itself, or sourced.
if [[ $funcstack[1] == _covey ]]; then
  _covey "$@"
else
  compdef _covey covey
fi

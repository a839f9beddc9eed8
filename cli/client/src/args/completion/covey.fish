# Tab completion for covey. If covey has no candidates, fish completes file names.
function __covey_has_candidates
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    command -q $words[1]; or return
    set -g __covey_candidates ($words[1] __complete $words "$current" 2> /dev/null)
    set -q __covey_candidates[1]
end
complete -c covey -n __covey_has_candidates -f -a '$__covey_candidates'

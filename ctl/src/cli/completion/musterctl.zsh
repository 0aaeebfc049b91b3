#compdef musterctl
# Completion of musterctl for zsh. musterctl itself finds the candidates.
_musterctl() {
    local -a found directories others
    local one
    found=("${(@f)$(MUSTERCTL_COMPLETE=zsh "${(Q)words[1]}" -- "${(@Q)words[1,CURRENT]}" 2>/dev/null)}")
    for one in $found; do
        # The word goes on after a directory.
        if [[ ${one%:*} == */ ]]; then
            directories+=("$one")
        else
            others+=("$one")
        fi
    done
    (( $#directories )) && _describe -V 'directories' directories -S ''
    (( $#others )) && _describe -V 'values' others
}
if [[ ${funcstack[1]} == _musterctl ]]; then
    _musterctl "$@"
else
    compdef _musterctl musterctl
fi

# Completion of musterctl for bash. musterctl itself finds the candidates.
_musterctl() {
    # Bash splits words at = and : too. musterctl does not.
    local words=("$1") last=0 joins='' word i
    for ((i = 1; i <= COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        if [[ $word == [=:]* ]]; then
            words[last]+=$word joins=1
            continue
        fi
        ((i < COMP_CWORD)) || word=$2
        if [[ $joins ]]; then
            words[last]+=$word joins=''
        else
            words[++last]=$word
        fi
    done
    local line prefix=${words[last]%"$2"}
    COMPREPLY=()
    while IFS= read -r line; do
        COMPREPLY+=("${line#"$prefix"}")
    done < <(MUSTERCTL_COMPLETE=bash "$1" -- "${words[@]}" 2>/dev/null)
    # The word goes on after a directory.
    if ((${#COMPREPLY[@]} == 1)) && [[ ${COMPREPLY[0]} == */ ]]; then
        compopt -o nospace 2>/dev/null || :
    fi
}
complete -o bashdefault -F _musterctl musterctl

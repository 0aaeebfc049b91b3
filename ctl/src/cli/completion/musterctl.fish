# Completion of musterctl for fish. musterctl itself finds the candidates.
function __musterctl_complete
    set -l words (commandline --current-process --tokenize --cut-at-cursor)
    set -l last (commandline --current-token --cut-at-cursor)
    env MUSTERCTL_COMPLETE=fish $words[1] -- $words "$last" 2>/dev/null
end
complete --command musterctl --no-files --keep-order --arguments '(__musterctl_complete)'

# Sums up the output of test programs, and ends with 'N passed, N failed, N skipped'. It fails if no test has run.
#
# Cargo counts a test that has found out that it can't run as passed. This sum doesn't.

/^skipped test / && !said[$3]++ {
    reason = substr($0, index($0, ": ") + 2)
    if (!count[reason]++) reasons[++kinds] = reason
    skipped++
}

/^test result:/ {
    for (i = 2; i <= NF; i++) {
        if ($i ~ /^passed/) passed += $(i - 1)
        if ($i ~ /^failed/) failed += $(i - 1)
        if ($i ~ /^ignored/) long += $(i - 1)
    }
}

END {
    for (i = 1; i <= kinds; i++) printf "%5d skipped: %s\n", count[reasons[i]], reasons[i]
    printf "%d long ones not run\n", long
    printf "%d passed, %d failed, %d skipped\n", passed - skipped, failed, skipped
    exit passed == 0
}

# Sums up the output of test programs, and ends with 'N passed, N failed'. It fails if no test has run.
#
# Cargo counts a test that has found out that it can't run as passed. This sum doesn't.

/^skipped test / && !said[$3]++ {
    print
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
    printf "%d skipped, %d long ones not run\n", skipped, long
    printf "%d passed, %d failed\n", passed - skipped, failed
    exit passed == 0
}

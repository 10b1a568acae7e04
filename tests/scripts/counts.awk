# Counts the tests in the output of test programs. One that prints "skipped: REASON" and returns has passed
# for its program, but is counted as skipped.

/^successes:$/ { passing = 1 }
/^failures:$/ { passing = 0 }
/^---- / { counted = 0 }
passing && /^skipped: / && !counted++ { reasons[substr($0, 10)]++; passed--; skipped++ }
/^test .* \.\.\. ignored, / { sub(/.* \.\.\. ignored, /, ""); reasons["left to --long: " $0]++ }
/^test .* \.\.\. ignored \(/ { sub(/.* \.\.\. ignored \(/, ""); sub(/\)$/, ""); reasons[$0]++ }
/^test result: / { passing = 0; passed += $4; failed += $6; skipped += $8 }

END {
    print "=== counts"
    for (reason in reasons) printf "%4d skipped: %s\n", reasons[reason], reason
    printf "tests: %d passed, %d failed, %d skipped\n", passed, failed, skipped
}

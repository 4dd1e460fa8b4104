package hint

import (
	"fmt"
	"strings"
)

// Count writes a number with its noun: "1 warning", "2 warnings". It stands here because all who say something to people import this package.
func Count[N ~int | ~int64 | ~uint32 | ~uint64](n N, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}

// Few joins the first n names and counts the rest: "a, b and 3 more".
func Few(names []string, n int) string {
	if more := len(names) - n; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:n], ", "), more)
	}
	return strings.Join(names, ", ")
}

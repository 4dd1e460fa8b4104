package hint

import (
	"fmt"
	"strings"
)

// Count formats a number with its noun, as in "1 warning" or "2 warnings". It is in package hint because all code that
// produces messages for users already imports that package.
func Count[N ~int | ~int64 | ~uint32 | ~uint64](n N, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return fmt.Sprintf("%d %s", n, plural)
}

// JoinFirst joins the first n names and counts the rest, as in "a, b and 3 more".
func JoinFirst(names []string, n int) string {
	if more := len(names) - n; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:n], ", "), more)
	}
	return strings.Join(names, ", ")
}

// JoinWithAnd formats a list as "a", "a and b" or "a, b and c". It returns "" for an empty list.
func JoinWithAnd(names []string) string {
	if last := len(names) - 1; last > 0 {
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
	return strings.Join(names, "")
}

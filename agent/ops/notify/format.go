package notify

import "fmt"

// Notifications are read by people, often on a phone, so they round large counts.

// formatQuantity is like hint.Count, but formats the number with formatCount.
func formatQuantity(n uint64, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return formatCount(n) + " " + plural
}

// formatCount formats n for display, such as 1,234 or 5.6 million.
func formatCount(n uint64) string {
	switch {
	case n >= 1e9:
		return fmt.Sprintf("%.1f billion", float64(n)/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1f million", float64(n)/1e6)
	case n >= 1000:
		return fmt.Sprintf("%d,%03d", n/1000, n%1000)
	}
	return fmt.Sprint(n)
}

// roundToTwoDigits rounds n down to two significant digits, because more would overstate its precision.
func roundToTwoDigits(n uint64) uint64 {
	unit := uint64(1)
	for n/unit >= 100 {
		unit *= 10
	}
	return n / unit * unit
}

package complaints

import (
	"fmt"
	"strings"
	"testing"
)

// BenchmarkRead parses messages that are crafted to be slow to parse. The time must grow linearly with the size.
func BenchmarkRead(b *testing.B) {
	const field = "Received: from a (a [198.51.100.7])\n\tby mx.example.org (Postfix) with ESMTP id 4Xk1ZW2cJh; "
	const date = "Wed, 23 Dec 2026 09:15:00 +0000"
	const mail = field + date + "\n"

	for _, tt := range []struct {
		name string
		text func(size int) string
	}{
		{"folded", func(n int) string { return mail + "Subject: x\n" + strings.Repeat(" x\n", n/3) }},
		{"date comment", func(n int) string { return field + date + " (" + strings.Repeat("x", n) + ")\n" }},
		{"received quotes", func(n int) string { return "Received: from " + strings.Repeat(`"(\`, n/3) + "\n" + mail }},
		{"type parameters", func(n int) string {
			var p strings.Builder
			for i := 0; p.Len() < n; i++ {
				fmt.Fprintf(&p, "; a*%d=x", i)
			}
			return mail + "Content-Type: multipart/mixed" + p.String() + "\n\nx"
		}},
		{"quoted type", func(n int) string {
			return mail + `Content-Type: multipart/mixed; a="` + strings.Repeat(`\x`, n/2) + "\"\n\nx"
		}},
		{"long boundary", func(n int) string {
			return mail + "Content-Type: multipart/mixed; boundary=" + strings.Repeat("x", n/2) + "\n\n" +
				strings.Repeat("\r\n--"+strings.Repeat("x", 200), n/400)
		}},
		{"part header", func(n int) string {
			return mail + "Content-Type: multipart/mixed; boundary=b\n\n--b\nContent-Type: x\n" +
				strings.Repeat(" x\n", n/3) + "\n\n--b--\n"
		}},
		{"half boundaries", func(n int) string {
			return mail + "Content-Type: multipart/mixed; boundary=b\n\n--b\n\n" +
				strings.Repeat("\r\n--bx", n/6) + "\n\n--b--\n"
		}},
	} {
		for _, size := range []int{25_000, 250_000} {
			text := []byte(tt.text(size))
			b.Run(fmt.Sprintf("%s/%d", tt.name, size), func(b *testing.B) {
				for b.Loop() {
					_, _ = Parse(text, isInternal, notInJunk)
				}
			})
		}
	}
}

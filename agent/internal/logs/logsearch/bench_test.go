package logsearch

import (
	"fmt"
	"strings"
	"testing"
)

// unrelatedLog returns 64 MiB of lines about other senders and messages.
func unrelatedLog() string {
	var text strings.Builder
	for i := 0; text.Len() < 64<<20; i++ {
		fmt.Fprintf(&text, "Dec 23 10:12:01 mx1 postfix/qmgr[8]: %010X: from=<News%d@Friend.Example>, "+
			"size=1200, nrcpt=1 (queue active)\n", i, i)
	}
	return text.String()
}

// BenchmarkSearch searches for a sender that is not in the log, so the whole log is scanned.
func BenchmarkSearch(b *testing.B) {
	text := unrelatedLog()
	in := writeLogInput(b, text)

	b.SetBytes(int64(len(text)))
	for b.Loop() {
		if got := Search(b.Context(), in, Query{Domain: "partner.example"}); got.Accepted != nil || !got.Complete {
			b.Fatalf("Search = %+v, want a complete search without a match", got)
		}
	}
}

// BenchmarkFindMessages searches for messages that are not in the log, so the whole log is scanned.
func BenchmarkFindMessages(b *testing.B) {
	text := unrelatedLog()
	in := writeLogInput(b, text)

	for _, n := range []int{1, 2000} {
		messages := make([]Message, n)
		for i := range messages {
			messages[i] = Message{IDs: []string{fmt.Sprintf("4XkZ%06d", i)}, Client: partner}
		}

		b.Run(fmt.Sprint(n), func(b *testing.B) {
			b.SetBytes(int64(len(text)))
			for b.Loop() {
				if got := FindMessages(b.Context(), in, messages); got.Evidence[0].Found || !got.Complete {
					b.Fatalf("FindMessages found %+v, want a complete search without a match", got.Evidence[0])
				}
			}
		})
	}
}

package logsearch

import (
	"bytes"
	"fmt"
	"testing"
)

// BenchmarkSearch searches for a sender that is not in the log, so the whole log is scanned.
func BenchmarkSearch(b *testing.B) {
	var text bytes.Buffer
	for i := 0; text.Len() < 64<<20; i++ {
		fmt.Fprintf(&text, "Dec 23 10:12:01 mx1 postfix/qmgr[8]: %010X: from=<News%d@Friend.Example>, size=1200, nrcpt=1 (queue active)\n", i, i)
	}
	in := writeLogInput(b, text.String())
	b.SetBytes(int64(text.Len()))
	for b.Loop() {
		if got := Search(b.Context(), in, Query{Domain: "partner.example"}); got.Accepted != nil || !got.Complete {
			b.Fatalf("%+v", got)
		}
	}
}

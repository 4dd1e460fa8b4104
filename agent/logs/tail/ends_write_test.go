package tail

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

func TestBatchReportsEndOfWrite(t *testing.T) {
	line := time.Now().Format(time.Stamp) + " mx1 test: a\n"
	for _, tt := range []struct {
		name, text string
		want       bool
	}{
		{"whole lines", line, true},
		{"part of a line", line + "b", false},
		{"end of a page", line + strings.Repeat("b", minPageSize-len(line)-1) + "\n", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			logtest.AppendTo(t, path, tt.text)
			r := logtest.Start(t, NewFile(path, FileOptions{ParseTimestamp: logtest.ParseTimestamp}), nil)

			r.CommitUntil(strings.Count(tt.text, "\n"))
			if r.Last.EndsWrite != tt.want {
				t.Errorf("EndsWrite = %t, want %t", r.Last.EndsWrite, tt.want)
			}
		})
	}
}

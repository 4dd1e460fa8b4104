package tail

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// LogFiles returns the paths of the logs that the file and glob inputs follow.
func LogFiles(inputs []Input) (logs []string) {
	for _, in := range inputs {
		if pattern, ok := strings.CutPrefix(in.ID(), "file:"); ok {
			logs = append(logs, expandNewestFirst(pattern)...)
		}
	}
	return logs
}

// RotatedFiles returns the rotated files of the inputs that were written after the given time. It ignores the size
// limit, which oldlogs.Read applies.
func RotatedFiles(inputs []Input, after time.Time, _ int64) []string {
	paths, _ := oldlogs.Rotated(LogFiles(inputs), after)
	return paths
}

// JournalBackfillPeriod returns how far back the journal can be read without exceeding maxPeriod or about maxBytes. It
// assumes that the size of the journal files is proportional to the period that they cover.
func JournalBackfillPeriod(dirs []string, maxPeriod time.Duration, maxBytes int64) time.Duration {
	var size int64
	for _, f := range dirs {
		files, _ := filepath.Glob(filepath.Join(f, "*", "*.journal"))
		for _, name := range files {
			if fi, err := os.Stat(name); err == nil {
				size += fi.Size()
			}
		}
	}
	if size <= maxBytes {
		return maxPeriod
	}
	return max(time.Hour, time.Duration(float64(maxPeriod)*float64(maxBytes)/float64(size)))
}

package tail

import (
	"os"
	"path/filepath"
	"strings"
	"time"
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

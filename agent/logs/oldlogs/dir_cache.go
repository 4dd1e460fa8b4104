package oldlogs

import (
	"os"
	"sync"
	"time"
)

// minCachedDirEntries is the number of entries at which a directory listing is cached. Without the cache, each of a
// thousand logs would list the same directory to find its rotated files.
const minCachedDirEntries = 200

// minCachedDirAge is two ticks of the clock that the kernel uses for file timestamps.
const minCachedDirAge = 20 * time.Millisecond

// dirCache holds the listing of the last large directory that ReadDir has read.
var dirCache struct {
	mu      sync.Mutex
	dir     string
	modTime time.Time
	entries []os.DirEntry
}

// ReadDir is like os.ReadDir but caches the last large directory. The cache is validated by the directory's
// modification time, which changes when files are created, renamed or removed.
func ReadDir(dir string) ([]os.DirEntry, error) {
	dirCache.mu.Lock()
	defer dirCache.mu.Unlock()

	before, err := os.Stat(dir)
	if err != nil {
		return nil, err
	}
	if dirCache.dir == dir && dirCache.modTime.Equal(before.ModTime()) {
		return dirCache.entries, nil
	}

	// A recently modified directory is not cached, because a further change within the same clock tick would go
	// unnoticed.
	age := time.Since(before.ModTime())
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) >= minCachedDirEntries && age > minCachedDirAge {
		dirCache.dir = dir
		dirCache.modTime = before.ModTime()
		dirCache.entries = entries
	}
	return entries, err
}

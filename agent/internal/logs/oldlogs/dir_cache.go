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

var dirCache struct {
	mu  sync.Mutex
	dir string // path of the cached directory
	at  time.Time
	all []os.DirEntry
}

// ReadDir is like os.ReadDir but caches the last large directory. The cache is validated by the directory's
// modification time, which changes when files are created, renamed or removed.
func ReadDir(dir string) ([]os.DirEntry, error) {
	k := &dirCache
	k.mu.Lock()
	defer k.mu.Unlock()
	before, err := os.Stat(dir)
	if err != nil {
		return nil, err
	}
	if k.dir == dir && k.at.Equal(before.ModTime()) {
		return k.all, nil
	}
	started := time.Now()
	all, err := os.ReadDir(dir)
	// A recently modified directory is not cached, because a further change within the same clock tick would go
	// unnoticed.
	if age := started.Sub(before.ModTime()); err == nil && len(all) >= minCachedDirEntries && age > minCachedDirAge {
		k.dir, k.at, k.all = dir, before.ModTime(), all
	}
	return all, err
}

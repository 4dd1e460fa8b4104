package store

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/mxshield/mxshield/agent/block"
)

// Feeds have files of their own, in a folder beside the state file. The name of a feed is that of its file without the suffix.
const (
	FeedFolder = "feeds"
	FeedSuffix = ".list"
)

const feedHeader = "#mxshield-feed 1 "

// feedHead is the first line of the file.
type feedHead struct {
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"`
	Reason string    `json:"reason,omitempty"`
	Source string    `json:"source,omitempty"`
}

// ReadFeed reads the file of a feed:
//
//	#mxshield-feed 1 {"since":"2026-12-23T12:00:00Z","until":"2026-12-30T12:00:00Z","reason":"Spamhaus DROP"}
//	198.51.100.0/24
//	!198.51.100.7/32
//
// Behind "!" is a sender whose mail was accepted before, which the feed does not block.
func ReadFeed(path string) (list block.FeedList, err error) {
	file, err := os.Open(path)
	if err != nil {
		return list, err
	}
	defer file.Close()
	in := bufio.NewReaderSize(file, 1<<16)
	first, err := in.ReadString('\n')
	var head feedHead
	text, ok := strings.CutPrefix(first, feedHeader)
	if err != nil || !ok || json.Unmarshal([]byte(text), &head) != nil {
		return list, fmt.Errorf("read %s: it is no feed of this release", path)
	}
	list = block.FeedList{Name: strings.TrimSuffix(filepath.Base(path), FeedSuffix), Since: head.Since, Until: head.Until, Reason: head.Reason, Source: head.Source}
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		to := &list.List
		line, known := strings.CutPrefix(lines.Text(), "!")
		if known {
			to = &list.Known
		}
		p, err := netip.ParsePrefix(line)
		if err == nil {
			err = to.Add(p)
		}
		if err != nil {
			return list, fmt.Errorf("read %s: %w", path, err)
		}
	}
	return list, lines.Err()
}

// tempPatterns match the temporary files of Replace: ".NAME.SUFFIX" and a random number, or ".new-*" up to 0.3.0.
var tempPatterns = []string{".*.*[0-9]", ".new-*"}

// TidyFeeds removes what an agent left that was killed while it wrote a feed.
func TidyFeeds(dir string) {
	for _, pattern := range tempPatterns {
		left, _ := filepath.Glob(filepath.Join(dir, pattern))
		for _, path := range left {
			_ = os.Remove(path) // it takes room, no more
		}
	}
}

// WriteFeed puts a feed on disk, in place of the one that was there.
func WriteFeed(path string, list *block.FeedList) error {
	head, err := json.Marshal(feedHead{list.Since, list.Until, list.Reason, list.Source})
	if err != nil {
		return err
	}
	return Replace(path, func(out io.Writer) {
		fmt.Fprintf(out, "%s%s\n", feedHeader, head)
		writeLines(out, "", &list.List)
		writeLines(out, "!", &list.Known)
	})
}

// Replace writes a file beside the feeds. It is there as a whole, or as it was before. write need not look at errors.
func Replace(path string, write func(io.Writer)) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}
	file, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithPermissions(0o600))
	if err != nil {
		return err
	}
	defer file.Cleanup()
	out := bufio.NewWriterSize(file, 1<<16)
	write(out)
	if err := out.Flush(); err != nil {
		return err
	}
	return file.CloseAtomicallyReplace()
}

func writeLines(to io.Writer, mark string, list *block.Prefixes) {
	var b []byte
	list.Each(func(p netip.Prefix) bool {
		b = append(p.AppendTo(append(b[:0], mark...)), '\n')
		_, err := to.Write(b)
		return err == nil // Flush in Replace tells it again
	})
}

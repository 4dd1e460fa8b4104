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

// Each feed (an imported IP blocklist) is stored in its own file in the directory FeedDir next to the state file. The
// file name is the feed's name followed by FeedSuffix.
const (
	FeedDir    = "feeds"
	FeedSuffix = ".list"
)

const (
	feedHeader      = "#mxshield-feed 1 "
	knownSenderMark = "!"
)

// feedMetadata is the JSON object on the first line of a feed file.
type feedMetadata struct {
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"`
	Reason string    `json:"reason,omitempty"`
	Source string    `json:"source,omitempty"`
	// Expiries is block.FeedList.Expiries. It is in the header because a line holds only a prefix.
	Expiries []int64 `json:"expiries,omitempty"`
}

// ReadFeed reads a feed file, which has this format:
//
//	#mxshield-feed 1 {"since":"2026-12-23T12:00:00Z","until":"2026-12-30T12:00:00Z","reason":"Spamhaus DROP"}
//	198.51.100.0/24
//	!198.51.100.7/32
//
// A leading "!" marks a known sender: a client with a record of legitimate mail, which the feed does not block.
func ReadFeed(path string) (feed block.FeedList, err error) {
	file, err := os.Open(path)
	if err != nil {
		return feed, err
	}
	defer file.Close()

	in := bufio.NewReaderSize(file, 1<<16)
	firstLine, err := in.ReadString('\n')
	metadataJSON, hasHeader := strings.CutPrefix(firstLine, feedHeader)
	var metadata feedMetadata
	if err != nil || !hasHeader || json.Unmarshal([]byte(metadataJSON), &metadata) != nil {
		return feed, fmt.Errorf("cannot read %s: not a feed file that this version supports", path)
	}

	feed = block.FeedList{
		Name:   strings.TrimSuffix(filepath.Base(path), FeedSuffix),
		Since:  metadata.Since,
		Until:  metadata.Until,
		Reason: metadata.Reason,
		Source: metadata.Source,
	}

	lines := bufio.NewScanner(in)
	for lines.Scan() {
		section := &feed.List
		line, known := strings.CutPrefix(lines.Text(), knownSenderMark)
		if known {
			section = &feed.Known
		}

		prefix, err := netip.ParsePrefix(line)
		if err == nil {
			err = section.Add(prefix)
		}
		if err != nil {
			return feed, fmt.Errorf("cannot read %s: %w", path, err)
		}
	}
	if err := lines.Err(); err != nil {
		return feed, err
	}

	if len(metadata.Expiries) == feed.List.Len() { // they differ if someone has edited the file
		feed.Expiries = metadata.Expiries
	}
	return feed, nil
}

// WriteFeed atomically writes a feed to path, replacing any previous version.
func WriteFeed(path string, feed *block.FeedList) error {
	metadata, err := json.Marshal(feedMetadata{feed.Since, feed.Until, feed.Reason, feed.Source, feed.Expiries})
	if err != nil {
		return err
	}

	return WriteAtomically(path, func(out io.Writer) {
		fmt.Fprintf(out, "%s%s\n", feedHeader, metadata)
		writePrefixLines(out, "", &feed.List)
		writePrefixLines(out, knownSenderMark, &feed.Known)
	})
}

func writePrefixLines(to io.Writer, linePrefix string, list *block.Prefixes) {
	var line []byte
	list.Each(func(p netip.Prefix) bool {
		line = append(line[:0], linePrefix...)
		line = append(p.AppendTo(line), '\n')
		_, err := to.Write(line)
		return err == nil // Flush in WriteAtomically reports the error
	})
}

// WriteAtomically replaces the file at path with the output of write, either completely or not at all. The write
// function does not need to check for errors.
func WriteAtomically(path string, write func(io.Writer)) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}

	file, err := renameio.NewPendingFile(path, renameio.WithTempDir(dir), renameio.WithPermissions(0o600))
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

// RemoveTempFiles removes the temporary files that remain in dir if an agent was killed while writing a feed.
func RemoveTempFiles(dir string) {
	// WriteAtomically names them ".NAME.SUFFIX", followed by a random number.
	left, _ := filepath.Glob(filepath.Join(dir, ".*.*[0-9]"))
	for _, path := range left {
		_ = os.Remove(path) // a leftover file only wastes space
	}
}

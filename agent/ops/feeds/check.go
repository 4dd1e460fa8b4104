package feeds

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/store"
)

// checkTimeout is how long Check waits for a server, except for a download.
const checkTimeout = 10 * time.Second

// Check verifies that a feed has a usable list, or that CrowdSec accepts its API key. If it reads the list, it returns
// the title that was skipped, if any. stateDir is the agent's state directory.
func Check(ctx context.Context, f Feed, stateDir, userAgent string) (title string, err error) {
	var list *parsedList
	switch {
	case f.LAPI != "":
		err = checkLAPI(ctx, f, userAgent)
	case f.File != "":
		list, err = readFile(f.File)
	default:
		saved, _ := os.ReadFile(filepath.Join(stateDir, store.FeedDir, fetchStateFile)) // missing on a new host
		record := decodeRecords(saved)[f.SourceHash()]
		list, err = checkURL(ctx, f, &record, userAgent)
	}

	if list == nil {
		return "", err
	}
	return list.title, nil
}

func checkLAPI(ctx context.Context, f Feed, userAgent string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	key, err := readAPIKey(f)
	if err != nil {
		return err
	}
	return newLAPI(f.LAPI, key, userAgent).checkKey(ctx)
}

// checkURL downloads and returns the list of a feed. Publishers limit downloads, so it relies on the agent's record
// instead if that shows a usable list. It never downloads a preset, whose publisher bans clients for that.
func checkURL(ctx context.Context, f Feed, record *sourceRecord, userAgent string) (*parsedList, error) {
	publisher, _ := config.FeedPublisher(f)
	isPreset := publisher != ""
	isKnownToWork := record.LastError == "" && !record.LastAssessed.IsZero()
	if !isPreset && !isKnownToWork {
		client := newClient(f.URL, userAgent)
		resp, err := download(ctx, client, f.URL, new(sourceRecord))
		if err != nil {
			return nil, err
		}
		return parseDownload(client, resp, false)
	}

	if record.LastError != "" {
		return nil, fmt.Errorf("the agent's download at %s failed: %s",
			control.LocalTime(record.LastRequest), record.LastError)
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	target, err := url.Parse(f.URL)
	if err != nil {
		return nil, err // unreachable: config validation rejects invalid URLs
	}
	return nil, fetch.CheckReachable(ctx, target)
}

package config

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/fetch"
)

// A feed is a list of addresses to block that somebody else maintains. It comes from a URL, a local file, or the Local
// API (LAPI) of CrowdSec. This file describes the feeds in the config, and package feeds fetches them.

// Feed describes an external blocklist in the config. Exactly one of URL, File and LAPI is set. Feed values are
// comparable.
type Feed struct {
	Name     string
	URL      string        // URL of the list; may contain a password or an API key
	File     string        // path of a local list file
	LAPI     string        // URL of the CrowdSec Local API
	Interval time.Duration // time between downloads of URL

	KeyFile, KeyEnv string // file or environment variable that holds the LAPI key
}

// These constants set the range and default of a feed's download interval. Spamhaus bans clients that fetch more than
// once an hour and considers once a day sufficient ("How often should my system fetch the DROP list?" in the FAQ on
// spamhaus.com). The same minimum applies to all other publishers.
const (
	MinFeedInterval     = time.Hour
	MaxFeedInterval     = 2 * 24 * time.Hour // longest download interval, since a feed expires if not refreshed
	DefaultFeedInterval = 24 * time.Hour
)

// feedPresets holds the feeds that the config can select by name alone.
var feedPresets = map[string][]Feed{
	"spamhaus-drop": {
		{Name: "spamhaus-drop-v4", URL: "https://www.spamhaus.org/drop/drop_v4.json", Interval: DefaultFeedInterval},
		{Name: "spamhaus-drop-v6", URL: "https://www.spamhaus.org/drop/drop_v6.json", Interval: DefaultFeedInterval},
	},
}

// FeedPreset returns the feeds of the named preset, or nil if there is no such preset.
func FeedPreset(name string) []Feed { return slices.Clone(feedPresets[name]) }

// FeedPublisher returns the name and website of the publisher of a preset feed. Both are empty for other feeds.
func FeedPublisher(f Feed) (name, site string) {
	for _, p := range feedPresets["spamhaus-drop"] {
		if p.URL == f.URL {
			return "Spamhaus", "https://www.spamhaus.org/"
		}
	}
	return "", ""
}

// Location describes where the feed comes from, for display. A URL is reduced to its host, because the rest
// may contain a secret.
func (f Feed) Location() string {
	switch {
	case f.File != "":
		return f.File
	case f.LAPI != "":
		return "CrowdSec at " + fetch.HostOf(f.LAPI)
	}
	return fetch.HostOf(f.URL)
}

// SourceHash identifies the feed's URL or file, independent of the feed's name. It is a hash because a URL may contain
// a secret.
func (f Feed) SourceHash() string {
	sum := sha256.Sum256([]byte(f.URL + "\n" + f.File + "\n" + f.LAPI))
	return hex.EncodeToString(sum[:8])
}

package config

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"slices"
	"time"
)

// This file describes the sources of external blocklists. Package feeds fetches them.

// Feed is a list that the config names. One of URL, File and LAPI is set. Feeds can be compared.
type Feed struct {
	Name  string
	URL   string        // of a list. It may hold a password or a key
	File  string        // path of a list
	LAPI  string        // URL of CrowdSec's local API
	Every time.Duration // how often a URL is asked

	KeyFile, KeyEnv string // where the key for the LAPI is: a file, or a variable of the environment
}

// How often a list may be asked for. Spamhaus shuts out who asks more than once an hour ("How often should my system fetch the DROP
// list?" in the FAQ on spamhaus.com), and says that once a day does. No other publisher is asked more often.
const (
	MinEvery     = time.Hour
	MaxEvery     = 2 * 24 * time.Hour // a list that is not confirmed ends after lasts
	DefaultEvery = 24 * time.Hour
)

// presets are feeds that the config names by their name alone.
var presets = map[string][]Feed{
	"spamhaus-drop": {
		{Name: "spamhaus-drop-v4", URL: "https://www.spamhaus.org/drop/drop_v4.json", Every: DefaultEvery},
		{Name: "spamhaus-drop-v6", URL: "https://www.spamhaus.org/drop/drop_v6.json", Every: DefaultEvery},
	},
}

// FeedPreset returns the feeds behind a name. There are none if the name is no preset.
func FeedPreset(name string) []Feed { return slices.Clone(presets[name]) }

// FeedPresets returns the names of the presets.
func FeedPresets() (names []string) {
	for name := range presets {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// FeedPublisher returns the name and the web site of who publishes a preset. Both are empty for other feeds.
func FeedPublisher(f Feed) (name, site string) {
	for _, p := range presets["spamhaus-drop"] {
		if p.URL == f.URL {
			return "Spamhaus", "https://www.spamhaus.org/"
		}
	}
	return "", ""
}

// From says where a feed comes from. Of a URL it has only the host.
func (f Feed) From() string {
	switch {
	case f.File != "":
		return f.File
	case f.LAPI != "":
		return "CrowdSec at " + hostOf(f.LAPI)
	}
	return hostOf(f.URL)
}

// Source tells feeds from different places apart, whatever their names are. It is a hash, because a URL may have a secret.
func (f Feed) Source() string {
	sum := sha256.Sum256([]byte(f.URL + "\n" + f.File + "\n" + f.LAPI))
	return hex.EncodeToString(sum[:8])
}

// hostOf returns the host of a URL, which may have a secret behind it.
func hostOf(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return "***"
	}
	return u.Host
}

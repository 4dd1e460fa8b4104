package config

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file validates the feeds key. A feed is a list of addresses to block that somebody else maintains. An item is
// the name of a built-in preset, or a mapping with exactly one source:
//
//	feeds:
//	  - spamhaus-drop
//	  - {name: bad, url: "https://lists.example.org/bad.txt", every: 12h}
//	  - {name: own, file: /etc/mxshield/bad.txt}
//	  - {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}

// maxFeeds is the maximum number of feeds in the config. It is half of block.MaxFeeds, which leaves room for feeds that
// operators upload manually.
const maxFeeds = block.MaxFeeds / 2

const feedHint = `use spamhaus-drop, {name: bad, url: "https://lists.example.org/bad.txt"}, ` +
	`{name: own, file: /etc/mxshield/bad.txt} ` +
	`or {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}`

// checkFeeds validates the feeds key. Its errors never quote a URL, which may contain an API key.
func (c *checker) checkFeeds(list []any) {
	if len(list) > maxFeeds {
		c.errorf("feeds", "merge some of the feeds into one file",
			"too many feeds: %d (maximum %d)", len(list), maxFeeds)
		return
	}

	for i, item := range list {
		at := fmt.Sprintf("feeds[%d]", i)
		switch item := item.(type) {
		case string:
			preset := FeedPreset(item)
			if preset == nil {
				available := strings.Join(slices.Sorted(maps.Keys(feedPresets)), ", ")
				c.errorf(at, feedHint, "unknown feed preset (available: %s)", available)
			}
			for _, feed := range preset {
				c.addFeed(at, feed)
			}
		case map[string]any:
			if feed, ok := c.parseFeed(at, item); ok {
				c.addFeed(at, feed)
			}
		default:
			c.errorf(at, feedHint, "expected a preset name or a mapping")
		}
	}
}

// addFeed adds a feed to the config unless an earlier one has the same name or source.
func (c *checker) addFeed(at string, feed Feed) {
	for _, other := range c.cfg.Feeds {
		sameSource := other.URL == feed.URL && other.File == feed.File && other.LAPI == feed.LAPI
		if other.Name == feed.Name || sameSource {
			c.errorf(at, "give each feed its own name and its own URL or file", "duplicate of feed %s", other.Name)
			return
		}
	}
	c.cfg.Feeds = append(c.cfg.Feeds, feed)
}

// feedKeys holds the keys of a feeds item.
var feedKeys = []string{"name", "url", "file", "crowdsec", "every", "key_file", "key_env"}

// parseFeed parses a feeds item that is a mapping. It records all errors, and reports whether there were none.
func (c *checker) parseFeed(at string, mapping map[string]any) (feed Feed, ok bool) {
	errsBefore := len(c.errs)

	// Every key has a string as its value.
	texts := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(mapping)) {
		if !slices.Contains(feedKeys, key) {
			c.errorf(at, "use one of these keys: "+strings.Join(feedKeys, ", "), "unknown key %.40q", key)
			continue
		}
		text, isText := mapping[key].(string)
		if !isText || text == "" {
			c.errorf(at, feedHint, "%s must be a non-empty string", key)
		}
		texts[key] = text
	}

	feed = Feed{
		Name:    texts["name"],
		URL:     texts["url"],
		File:    texts["file"],
		LAPI:    texts["crowdsec"],
		KeyFile: texts["key_file"],
		KeyEnv:  texts["key_env"],
	}
	if feed.LAPI != "" && feed.Name == "" {
		feed.Name = "crowdsec"
	}
	if !block.IsFeedName(feed.Name) {
		c.errorf(at, "use "+block.FeedNameSyntax, "invalid feed name %.80q", feed.Name)
	}
	if countTrue(feed.URL != "", feed.File != "", feed.LAPI != "") != 1 {
		c.errorf(at, feedHint, "exactly one of url, file and crowdsec is required")
		return feed, false
	}

	for _, key := range []string{"url", "crowdsec"} {
		if url := texts[key]; url != "" && !isWebURL(url) {
			c.errorf(at, "use a URL that starts with https:// or http://", "%s is not a valid URL", key)
		}
	}
	for _, key := range []string{"file", "key_file"} {
		if path := texts[key]; path != "" && !filepath.IsAbs(path) {
			c.errorf(at, absolutePathHint, "%s: %.100q is not an absolute path", key, path)
		}
	}

	// Only CrowdSec needs an API key.
	keySources := countTrue(feed.KeyFile != "", feed.KeyEnv != "")
	if feed.LAPI != "" && keySources != 1 {
		c.errorf(at,
			"run `cscli bouncers add mxshield`, save the key in /etc/mxshield/crowdsec.key, "+
				"and set key_file to that path",
			"exactly one of key_file and key_env is required")
	}
	if feed.LAPI == "" && keySources > 0 {
		c.errorf(at, "remove key_file and key_env", "key_file and key_env apply only to a crowdsec feed")
	}

	feed.Interval = c.parseFeedInterval(at, texts["every"], feed.URL != "")
	return feed, len(c.errs) == errsBefore
}

// parseFeedInterval parses a feed's "every" key, the time between downloads of its URL.
func (c *checker) parseFeedInterval(at, text string, hasURL bool) time.Duration {
	switch {
	case text == "" && hasURL:
		return DefaultFeedInterval
	case text == "": // a file or CrowdSec has no interval
		return 0
	case !hasURL:
		c.errorf(at,
			"remove the key \"every\"; a file is reread when it changes, and CrowdSec is polled every 10 seconds",
			"\"every\" applies only to a feed with a url")
		return 0
	}

	d, err := block.ParseDuration(text)
	if err != nil || d < MinFeedInterval || d > MaxFeedInterval {
		c.errorf(at, "use an interval such as 12h; publishers ban clients that download more than once an hour",
			"every: %.40q is not a duration from 1h to 2d", text)
	}
	return d
}

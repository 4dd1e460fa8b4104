package config

import (
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// maxFeeds is the maximum number of feeds in the config. It is half of block.MaxFeeds, which leaves room for feeds that
// operators upload manually.
const maxFeeds = block.MaxFeeds / 2

const feedHint = `spamhaus-drop, {name: bad, url: "https://lists.example.org/bad.txt"}, {name: own, file: /etc/mxshield/bad.txt} or {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}`

// checkFeeds validates the feeds key. Its errors never quote a URL, which may contain an API key.
func (c *checker) checkFeeds(list []any) {
	if len(list) > maxFeeds {
		c.errorf("$.feeds", "join some files", "%d feeds are too many: at most %d", len(list), maxFeeds)
		return
	}
	for i, item := range list {
		at := fmt.Sprintf("$.feeds[%d]", i)
		var parsed []Feed
		switch v := item.(type) {
		case string:
			if parsed = FeedPreset(v); parsed == nil {
				c.errorf(at, feedHint, "is none of the feeds that are known by name: %s", strings.Join(FeedPresets(), ", "))
			}
		case map[string]any:
			if f, ok := c.parseFeed(at, v); ok {
				parsed = append(parsed, f)
			}
		default:
			c.errorf(at, feedHint, "is neither a name nor a mapping")
		}
		for _, f := range parsed {
			same := slices.IndexFunc(c.cfg.Feeds, func(o Feed) bool {
				return o.Name == f.Name || o.URL == f.URL && o.File == f.File && o.LAPI == f.LAPI
			})
			if same >= 0 {
				c.errorf(at, "take one out, or give it another name", "is there already, as %s", c.cfg.Feeds[same].Name)
				continue
			}
			c.cfg.Feeds = append(c.cfg.Feeds, f)
		}
	}
}

func (c *checker) parseFeed(at string, m map[string]any) (f Feed, ok bool) {
	errsBefore := len(c.errs)
	texts := map[string]string{}
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if !slices.Contains([]string{"name", "url", "file", "crowdsec", "every", "key_file", "key_env"}, k) {
			c.errorf(at, "keys of a feed: name, url, file, crowdsec, every, key_file, key_env", "%.40q is unknown", k)
			continue
		}
		text, isText := m[k].(string)
		if !isText || text == "" {
			c.errorf(at, feedHint, "%s is no text", k)
		}
		texts[k] = text
	}
	f = Feed{Name: texts["name"], URL: texts["url"], File: texts["file"], LAPI: texts["crowdsec"], KeyFile: texts["key_file"], KeyEnv: texts["key_env"]}
	if f.LAPI != "" && f.Name == "" {
		f.Name = "crowdsec"
	}
	if !block.IsFeedName(f.Name) {
		c.errorf(at, "name: "+block.FeedNameHint, "%.80q is no name of a feed", f.Name)
	}
	sources := 0
	for _, source := range []string{f.URL, f.File, f.LAPI} {
		if source != "" {
			sources++
		}
	}
	if sources != 1 {
		c.errorf(at, feedHint, "needs one of url, file and crowdsec")
		return f, false
	}
	for key, s := range map[string]string{"url": f.URL, "crowdsec": f.LAPI} {
		if u, err := url.Parse(s); s != "" && (err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "") {
			c.errorf(at, "it begins with https:// or http://", "%s is no URL", key)
		}
	}
	for key, s := range map[string]string{"file": f.File, "key_file": f.KeyFile} {
		if s != "" && !filepath.IsAbs(s) {
			c.errorf(at, "give the whole path", "%s: %.100q is no path", key, s)
		}
	}
	if f.LAPI != "" && (f.KeyFile == "") == (f.KeyEnv == "") {
		c.errorf(at, "key_file: /etc/mxshield/crowdsec.key; `cscli bouncers add mxshield` prints the key that belongs into it", "needs one of key_file and key_env")
	}
	if f.LAPI == "" && f.KeyFile+f.KeyEnv != "" {
		c.errorf(at, "take it out", "only crowdsec has a key")
	}
	f.Interval = c.parseFeedInterval(at, texts["every"], f.URL != "")
	return f, len(c.errs) == errsBefore
}

// parseFeedInterval parses a feed's "every" key, the time between downloads of its URL.
func (c *checker) parseFeedInterval(at, text string, url bool) time.Duration {
	switch {
	case text == "" && url:
		return DefaultFeedInterval
	case text == "":
		return 0
	case !url:
		c.errorf(at, "take every out: a file is read when it changes, and CrowdSec is asked every ten seconds", "every is for a url")
		return 0
	}
	d, err := block.ParseDuration(text)
	if err != nil || d < MinFeedInterval || d > MaxFeedInterval {
		c.errorf(at, "every: 12h; publishers shut out who asks more than once an hour", "every: %.40q is not between 1h and 2d", text)
	}
	return d
}

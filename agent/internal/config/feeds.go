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

// maxFeeds leaves room for those that people make by hand: the table takes block.MaxFeeds.
const maxFeeds = block.MaxFeeds / 2

const feedHint = `spamhaus-drop, {name: bad, url: "https://lists.example.org/bad.txt"}, {name: own, file: /etc/mxshield/bad.txt} or {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}`

// feeds checks the key feeds. No fault repeats a URL, because it may have a key in it.
func (c *checker) feeds(list []any) {
	if len(list) > maxFeeds {
		c.fault("$.feeds", "join some files", "%d feeds are too many: at most %d", len(list), maxFeeds)
		return
	}
	for i, item := range list {
		at := fmt.Sprintf("$.feeds[%d]", i)
		var some []Feed
		switch v := item.(type) {
		case string:
			if some = FeedPreset(v); some == nil {
				c.fault(at, feedHint, "is none of the feeds that are known by name: %s", strings.Join(FeedPresets(), ", "))
			}
		case map[string]any:
			if f, ok := c.feed(at, v); ok {
				some = append(some, f)
			}
		default:
			c.fault(at, feedHint, "is neither a name nor a mapping")
		}
		for _, f := range some {
			same := slices.IndexFunc(c.cfg.Feeds, func(o Feed) bool {
				return o.Name == f.Name || o.URL == f.URL && o.File == f.File && o.LAPI == f.LAPI
			})
			if same >= 0 {
				c.fault(at, "take one out, or give it another name", "is there already, as %s", c.cfg.Feeds[same].Name)
				continue
			}
			c.cfg.Feeds = append(c.cfg.Feeds, f)
		}
	}
}

func (c *checker) feed(at string, m map[string]any) (f Feed, ok bool) {
	before := len(c.errs)
	texts := map[string]string{}
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if !slices.Contains([]string{"name", "url", "file", "crowdsec", "every", "key_file", "key_env"}, k) {
			c.fault(at, "keys of a feed: name, url, file, crowdsec, every, key_file, key_env", "%.40q is unknown", k)
			continue
		}
		text, isText := m[k].(string)
		if !isText || text == "" {
			c.fault(at, feedHint, "%s is no text", k)
		}
		texts[k] = text
	}
	f = Feed{Name: texts["name"], URL: texts["url"], File: texts["file"], LAPI: texts["crowdsec"], KeyFile: texts["key_file"], KeyEnv: texts["key_env"]}
	if f.LAPI != "" && f.Name == "" {
		f.Name = "crowdsec"
	}
	if !block.IsFeedName(f.Name) {
		c.fault(at, "name: "+block.FeedNameHint, "%.80q is no name of a feed", f.Name)
	}
	places := 0
	for _, place := range []string{f.URL, f.File, f.LAPI} {
		if place != "" {
			places++
		}
	}
	if places != 1 {
		c.fault(at, feedHint, "needs one of url, file and crowdsec")
		return f, false
	}
	for key, s := range map[string]string{"url": f.URL, "crowdsec": f.LAPI} {
		if u, err := url.Parse(s); s != "" && (err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "") {
			c.fault(at, "it begins with https:// or http://", "%s is no URL", key)
		}
	}
	for key, s := range map[string]string{"file": f.File, "key_file": f.KeyFile} {
		if s != "" && !filepath.IsAbs(s) {
			c.fault(at, "give the whole path", "%s: %.100q is no path", key, s)
		}
	}
	if f.LAPI != "" && (f.KeyFile == "") == (f.KeyEnv == "") {
		c.fault(at, "key_file: /etc/mxshield/crowdsec.key; `cscli bouncers add mxshield` prints the key that belongs into it", "needs one of key_file and key_env")
	}
	if f.LAPI == "" && f.KeyFile+f.KeyEnv != "" {
		c.fault(at, "take it out", "only crowdsec has a key")
	}
	f.Every = c.every(at, texts["every"], f.URL != "")
	return f, len(c.errs) == before
}

// every reads how often a URL is asked.
func (c *checker) every(at, text string, url bool) time.Duration {
	switch {
	case text == "" && url:
		return DefaultEvery
	case text == "":
		return 0
	case !url:
		c.fault(at, "take every out: a file is read when it changes, and CrowdSec is asked every ten seconds", "every is for a url")
		return 0
	}
	d, err := block.ParseDuration(text)
	if err != nil || d < MinEvery || d > MaxEvery {
		c.fault(at, "every: 12h; publishers shut out who asks more than once an hour", "every: %.40q is not between 1h and 2d", text)
	}
	return d
}

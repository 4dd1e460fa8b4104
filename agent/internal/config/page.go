package config

import (
	"net/url"
	"strings"
)

// maxPage leaves room in a line of SMTP, which has 512 bytes, for a sentence before the URL.
const maxPage = 150

// blockedPage checks the URL under which blocked senders reach their page.
func (c *checker) blockedPage(s string) {
	if s == "" {
		return
	}
	const example = "for example https://mx.example.org/blocked/"
	u, err := url.Parse(s)
	odd := strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"'`, r) })
	switch {
	case err != nil || odd || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" || u.User != nil || u.RawQuery+u.Fragment != "":
		c.fault("$.blocked_page", example, "%.80q is no address of a web page", s)
	case len(s) > maxPage:
		c.fault("$.blocked_page", example, "%d characters are too many: at most %d, because the URL stands in an answer of SMTP", len(s), maxPage)
	default:
		c.cfg.BlockedPage = strings.TrimSuffix(s, "/") + "/"
	}
}

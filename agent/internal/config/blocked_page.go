package config

import (
	"net/url"
	"strings"
)

// maxPageURLLength leaves room for a sentence before the URL in a 512-byte SMTP reply line.
const maxPageURLLength = 150

// checkBlockedPage validates blocked_page, the URL of the web page for blocked senders.
func (c *checker) checkBlockedPage(s string) {
	if s == "" {
		return
	}

	const example = "use a URL such as https://mx.example.org/blocked/"
	u, err := url.Parse(s)
	hasUnsafeChar := strings.ContainsFunc(s, func(r rune) bool {
		return !isVisibleASCII(r) || strings.ContainsRune(`<>"'`, r)
	})
	isWebURL := err == nil && u.Host != "" && hasWebScheme(u)

	switch {
	case !isWebURL || hasUnsafeChar || u.User != nil || u.RawQuery+u.Fragment != "":
		c.errorf("blocked_page", example, "invalid URL %.80q", s)
	case len(s) > maxPageURLLength:
		c.errorf("blocked_page", example,
			"the URL is too long for an SMTP reply: %d characters (maximum %d)", len(s), maxPageURLLength)
	default:
		c.cfg.BlockedPage = strings.TrimSuffix(s, "/") + "/"
	}
}

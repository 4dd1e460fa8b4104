package config

import (
	"net/url"
	"strings"
)

// maxPageURLLength leaves room for a sentence before the URL in a 512-byte SMTP reply line.
const maxPageURLLength = 150

// checkBlockedPage validates blocked_page, the URL of the web page that explains a block to its sender. The URL is
// quoted in SMTP replies and a path is appended to it, so it must be plain ASCII without a query or fragment.
func (c *checker) checkBlockedPage(text string) {
	if text == "" {
		return
	}

	const example = "use a URL such as https://mx.example.org/blocked/"
	u, err := url.Parse(text)
	isAbsoluteWebURL := err == nil && u.Host != "" && hasWebScheme(u)
	isPlain := isAbsoluteWebURL && u.User == nil && u.RawQuery == "" && u.Fragment == ""

	switch {
	case !isPlain || hasUnsafeChar(text, `<>"'`):
		c.errorf("blocked_page", example, "invalid URL %.80q", text)
	case len(text) > maxPageURLLength:
		c.errorf("blocked_page", example,
			"the URL is too long for an SMTP reply: %d characters (maximum %d)", len(text), maxPageURLLength)
	default:
		c.cfg.BlockedPage = strings.TrimSuffix(text, "/") + "/"
	}
}

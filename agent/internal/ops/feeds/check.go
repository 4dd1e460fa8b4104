package feeds

import (
	"context"
	"net/url"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// checkTimeout is how long Check waits for a server.
const checkTimeout = 10 * time.Second

// Check verifies that a feed is available without downloading its list. It reads a file feed, connects to the server of
// a URL feed, or verifies the API key of a CrowdSec feed. For a file, it returns the title that was skipped, if any.
func Check(ctx context.Context, f Feed, userAgent string) (title string, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	if f.File != "" {
		list, err := readFile(f.File)
		if err != nil {
			return "", err
		}
		return list.title, nil
	}

	if f.LAPI != "" {
		key, err := readAPIKey(f)
		if err != nil {
			return "", err
		}
		return "", newLAPI(f.LAPI, key, userAgent).checkKey(ctx)
	}

	u, err := url.Parse(f.URL)
	if err != nil {
		return "", err // unreachable: config validation rejects invalid URLs
	}
	return "", fetch.CheckReachable(ctx, u)
}

package feeds

import (
	"context"
	"net/url"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// checkTime is how long Check waits for a server.
const checkTime = 10 * time.Second

// Check finds out whether the feed can be had, and asks for no list. It reads a file, connects to the server of a URL, and asks CrowdSec
// whether it takes the key. agent is as in Options.
func Check(ctx context.Context, f Feed, agent string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	if f.File != "" {
		_, err := readFile(f.File)
		return err
	}
	if f.LAPI != "" {
		key, err := keyOf(f)
		if err != nil {
			return err
		}
		return newLAPI(f.LAPI, key, agent).check(ctx)
	}
	u, err := url.Parse(f.URL)
	if err != nil {
		return err // the config has refused it before
	}
	return fetch.Reach(ctx, u)
}

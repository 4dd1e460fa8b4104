package mtareject

import (
	"context"
	"errors"
	"os/exec"

	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// AskPostfix asks Postfix by which lists it refuses.
func AskPostfix(ctx context.Context) (s Settings, err error) {
	lists, enough, err := mtaconf.RefusingLists(ctx, mtaconf.DiscoverOptions{})
	if errors.Is(err, exec.ErrNotFound) {
		return s, nil
	}
	for _, l := range lists {
		s.Sites = append(s.Sites, Site{Name: l.Zone, Filter: l.Filter, Weight: l.Weight})
	}
	s.Enough = enough
	return s, err
}

package replay

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/detect/score"
)

// nextStep returns the most urgent thing that the operator should do after the replay. It never advises a dry run, which
// would end the protection of a host that enforces its blocks.
func (r *replay) nextStep(summary *replaySummary) string {
	hasNotice := func(key string) bool {
		return slices.ContainsFunc(r.notices, func(n score.Notice) bool { return strings.HasPrefix(n.Key, key) })
	}
	needsCheck := func(source sourceWithUsage) bool { return source.assessment != score.Attacker }

	switch {
	case r.incompleteError() != nil:
		return "correct the error below, and repeat the replay"
	case r.eventCount == 0:
		return "replay a log that has mail events (see `mxshieldctl manual logs`)"
	case hasNotice("hidden "), len(r.hiddenAttacks) > 0 && len(r.blocks) == 0:
		return "check whether a tunnel or proxy still hides the clients; see the note above"
	case len(r.blindnessNotices()) > 0:
		return "check what the log does not show, because this result may be wrong; see the note above"
	case hasNotice("gateway "):
		return "check whether the client in the note above is your gateway"
	case slices.ContainsFunc(summary.SourcesWithUsage, needsCheck):
		return "if a client to check is legitimate, add it to `allow` in the config"
	case r.opts.hasAgent:
		return "review the agent's own blocks with `mxshieldctl list --known`"
	}
	return "if mxshield is not installed yet, continue with `mxshieldctl manual quickstart`"
}

// hasState reports whether an agent has run with the given state file. Most users cannot enter its directory.
func hasState(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

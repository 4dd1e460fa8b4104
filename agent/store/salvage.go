package store

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// salvage copies all readable records of a damaged file to a new file at path. It returns a description of what may be
// missing.
func salvage(f *os.File, path string) (lost string, err error) {
	copied, incomplete, err := pagesOf(f).Salvage(func() (*bolt.DB, error) {
		if err := os.Remove(path); err != nil && !os.IsNotExist(err) { // a killed agent may have left the file
			return nil, err
		}
		return bolt.Open(path, 0o600, &bolt.Options{
			Timeout:      time.Second,
			FreelistType: bolt.FreelistMapType,
			NoSync:       true,
			NoGrowSync:   true, // bbolt drops the errno if it cannot extend the file, and repairFile needs that
			OpenFile:     openFile,
		})
	})
	if err != nil {
		return "", err
	}
	return describeLoss(incomplete, copied), nil
}

// bucketDescriptions maps bucket names to descriptions of their content for messages.
var bucketDescriptions = map[string]string{
	"entries":     "blocks and allowlist entries",
	"scores":      "scores",
	"balances":    "scores",
	"marks":       "log positions",
	"evidence":    "evidence",
	"extra":       "internal state",
	"audit":       "history",
	"audit_agent": "history",
	"audit_peers": "history",
	"":            "records of any kind", // the damage may be in any bucket
}

// describeLoss summarizes the result of a salvage, given the buckets that may be incomplete. For example:
//
//	recovered 900 records; possibly incomplete: scores, history
func describeLoss(incomplete []string, recovered int) string {
	if len(incomplete) == 0 {
		return fmt.Sprintf("recovered all records (%d)", recovered)
	}
	if recovered == 0 {
		return "no records could be recovered, so the agent started without blocks, scores and log positions"
	}

	var descriptions []string
	for _, bucket := range incomplete {
		description := bucketDescriptions[bucket]
		if description != "" && !slices.Contains(descriptions, description) {
			descriptions = append(descriptions, description)
		}
	}

	summary := cmp.Or(strings.Join(descriptions, ", "), "internal state")
	return fmt.Sprintf("recovered %s; possibly incomplete: %s", hint.Count(recovered, "record", "records"), summary)
}

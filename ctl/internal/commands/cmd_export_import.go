package commands

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/bounded"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// exportedEntry is the JSON form of a block or allowlist entry in the export and import commands.
type exportedEntry struct {
	Kind   block.Kind   `json:"kind"`
	Prefix netip.Prefix `json:"prefix"`
	Since  time.Time    `json:"since,omitzero"`
	Until  time.Time    `json:"until,omitzero"`
	Cause  block.Cause  `json:"cause,omitzero"`
	Scope  block.Scope  `json:"scope,omitzero"`
	Origin string       `json:"origin,omitempty"`
	Reason string       `json:"reason,omitempty"`
}

func exportImportCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "export", Usage: "print all blocks and allowlist entries for import on another host",
			Description: "Prints one JSON object per line. Feeds and allowlist entries from the config are not included.",
			Action: withArgs(0, 0, "export >FILE", func(x *cli.Context) error {
				return exportAll(c, x)
			}),
		},
		{
			Name: "import", Usage: "import blocks and allowlist entries from the output of export", ArgsUsage: "FILE",
			Description: "Use - for standard input. Imported entries count as manual, keep their expiry and are replicated to the cluster.",
			Flags:       []cli.Flag{skipKnownFlag},
			Action: withArgs(1, 1, "import FILE", func(x *cli.Context) error {
				f, err := openList(x.Args().First())
				if err != nil {
					return err
				}
				defer f.Close()
				body, err := convertExportToOrders(f, x.Bool("skip-known"))
				if err != nil {
					return hint.New("use `mxshieldctl block --file` for lists from other programs; nothing was imported", "cannot read %s: %w", x.Args().First(), err)
				}
				if len(body) == 0 {
					return newUsageError("create the file with `mxshieldctl export`", "%s contains no entries", x.Args().First())
				}
				return sendOrders(c, x, body, "imported")
			}),
		},
	}
}

func exportAll(c *ctl, x *cli.Context) error {
	for _, kind := range []block.Kind{block.Allow, block.Block} {
		sum, err := c.fetchEntries(x.Context, url.Values{"kind": {kind.String()}}, 0, func(part []control.Listed) error {
			var text bytes.Buffer
			e := json.NewEncoder(&text)
			for i := range part {
				b := &part[i]
				if err := e.Encode(exportedEntry{b.Kind, b.Prefix, b.Since, b.Until, b.Cause, b.Scope, b.Origin, b.Reason}); err != nil {
					return err
				}
			}
			_, err := c.out.Write(text.Bytes())
			return err
		})
		if err != nil {
			return err
		}
		if sum.agentTooOld {
			return hint.New("run `systemctl restart mxshield-agent` and export again", "%s missing because the running agent is older than mxshieldctl and cannot list all entries", hint.Count(sum.omittedCount, "entry is", "entries are"))
		}
	}
	return nil
}

// decodeExportedEntry reads the next entry in the output of the export command.
func decodeExportedEntry(d *json.Decoder) (b exportedEntry, err error) {
	err = d.Decode(&b)
	var wrongType *json.UnmarshalTypeError // its text names Go types
	var wrongTime *time.ParseError
	switch {
	case errors.As(err, &wrongType) && wrongType.Field == "":
		err = fmt.Errorf("found a JSON %s, but an export has one JSON object per line", wrongType.Value)
	case errors.As(err, &wrongType):
		err = fmt.Errorf("field %q must be a string", wrongType.Field)
	case errors.As(err, &wrongTime):
		err = fmt.Errorf("%.40q is not a time in RFC 3339 format", wrongTime.Value)
	case err != nil && strings.HasPrefix(err.Error(), "Time."): // package time has no type for this error
		err = errors.New(`fields "since" and "until" must be strings`)
	case err == nil && b.Kind != block.Block && b.Kind != block.Allow:
		err = errors.New("not a block or an allowlist entry")
	case err == nil && !b.Prefix.IsValid(), err != nil && strings.HasPrefix(err.Error(), "netip."):
		err = errors.New(`field "prefix" must be in CIDR notation, such as "192.0.2.7/32"`)
	}
	return b, err
}

// maxImportEntries limits the entries of an import, which are held in memory until all are known to be valid. The agent
// accepts only block.MaxManual of them, but expired ones do not count.
const maxImportEntries = 10 * block.MaxManual

// convertExportToOrders converts the output of the export command into block and allow requests, one JSON control.Order
// per line.
func convertExportToOrders(r io.Reader, skipKnown bool) ([]byte, error) {
	var body bytes.Buffer
	text := transform.NewReader(bounded.NewReader(r, bounded.MaxInput), unicode.BOMOverride(transform.Nop))
	d := bounded.NewJSONDecoder(text)
	e := json.NewEncoder(&body)
	for n := 1; ; n++ {
		b, err := decodeExportedEntry(d)
		if errors.Is(err, io.EOF) {
			return body.Bytes(), nil
		}
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", n, err)
		}
		if n > maxImportEntries {
			return nil, fmt.Errorf("the file has more than %d entries", maxImportEntries)
		}
		o := control.Order{
			Kind:      b.Kind,
			Prefix:    b.Prefix,
			Until:     b.Until,
			Reason:    b.Reason,
			SkipKnown: skipKnown && b.Kind == block.Block,
		}
		// Send the scope (the ports to block) only if it differs from the agent's default for manual blocks.
		if b.Scope != block.Manual.Scope() {
			o.Scope = b.Scope
		}
		if b.Until.IsZero() {
			o.For = "forever"
		}
		if o.Reason == "" && b.Origin != "" {
			o.Reason = fmt.Sprintf("imported: %s on %.64s", b.Cause, b.Origin)
		}
		if err := e.Encode(o); err != nil {
			return nil, err
		}
	}
}

package commands

import (
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/signals"
	"github.com/mxshield/mxshield/ctl/internal/web"
)

// defaultProxyUsers are the user names under which Linux distributions run web servers.
var defaultProxyUsers = []string{"www-data", "nginx", "apache", "caddy"}

func webCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "web",
		Usage: "serve the helpdesk page or the self-service page for blocked senders",
		Description: "Run by the services mxshield-web and mxshield-sender. " +
			"See `mxshieldctl manual web`.",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:  "listen",
				Value: web.DefaultListen,
				Usage: "listen on `ADDRESS`: a Unix socket path for a reverse proxy, " +
					"or a loopback port such as 127.0.0.1:8025 for access through the printed secret URL",
				EnvVars: []string{"MXSHIELD_WEB_LISTEN"},
			},
			boolFlag("senders", "serve only the self-service page for blocked senders; "+
				"--listen then defaults to "+web.DefaultSenderListen),
			&cli.StringSliceFlag{
				Name: "proxy-user",
				Usage: "trust the login names passed by a reverse proxy that runs as `USER` " +
					"(default: www-data, nginx, apache and caddy)",
				EnvVars: []string{"MXSHIELD_WEB_PROXY_USER"},
			},
		},
		Action: checkArgs("web", c.runWeb),
	}
}

// runWeb serves one of the two pages until the command is interrupted. Package web implements both.
func (c *ctl) runWeb(cmd *cli.Context) error {
	// Do not exit at once on a signal, because requests in progress have two seconds to complete.
	release := signals.DelayExit()
	defer release()

	proxyUIDs, err := lookupProxyUIDs(cmd.StringSlice("proxy-user"))
	if err != nil {
		return err
	}
	opts := web.Options{
		Listen:    cmd.String("listen"),
		Socket:    inheritedFlag(cmd, "socket"),
		ProxyUIDs: proxyUIDs,
		Log:       slog.New(slog.NewTextHandler(c.err, nil)),
	}

	if cmd.Bool("senders") {
		if !cmd.IsSet("listen") {
			opts.Listen = web.DefaultSenderListen
		}
		return web.NewSenderServer(opts).Run(cmd.Context)
	}
	opts.OnListen = c.announceURL
	return web.New(opts).Run(cmd.Context)
}

// announceURL prints the URL of the helpdesk page, which contains a secret key. The output of a systemd service would
// put that key in the journal, so a service writes the URL to a private file instead. A service is recognized by its
// runtime directory (RuntimeDirectory= in systemd.exec(5)).
func (c *ctl) announceURL(address string) error {
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" {
		file := filepath.Join(dir, "address")
		c.printf("the URL of the helpdesk page is in %s\n", file)
		return os.WriteFile(file, []byte(address+"\n"), 0o600)
	}

	c.printf("Open %s\nKeep this URL secret, because it grants permission to unblock clients. "+
		"It is valid until this command exits.\n", address)
	return control.OutputError(c.out)
}

// lookupProxyUIDs returns the UIDs of the named users. If names is empty, it looks up defaultProxyUsers instead and
// skips the users that do not exist.
func lookupProxyUIDs(names []string) (uids []uint32, err error) {
	useDefaults := len(names) == 0
	if useDefaults {
		names = defaultProxyUsers
	}

	for _, name := range names {
		u, err := user.Lookup(name)
		if err != nil {
			if useDefaults {
				continue
			}
			return nil, hint.Add(err, "set --proxy-user to the user that runs the web server, as shown by `ps aux`")
		}

		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		if err != nil {
			return nil, err
		}
		uids = append(uids, uint32(uid))
	}
	return uids, nil
}

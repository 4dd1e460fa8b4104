package commands

import (
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/signals"
	"github.com/mxshield/mxshield/ctl/internal/web"
)

// defaultProxyUsers are the user names under which Linux distributions run web servers. Websites run as these
// users too, so only the public page trusts them.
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
				Usage: "trust every program that runs as `USER` to be the reverse proxy, without a key " +
					"(default: none; with --senders, www-data, nginx, apache and caddy)",
				EnvVars: []string{"MXSHIELD_WEB_PROXY_USER"},
			},
			boolFlag("create-key", "create the reverse proxy's key in "+web.DefaultKeyDir+" unless it exists, and exit"),
		},
		Action: checkArgs("web", c.runWeb),
	}
}

// runWeb serves one of the two pages until the command is interrupted. Package web implements both.
func (c *ctl) runWeb(cmd *cli.Context) error {
	if cmd.Bool("create-key") {
		if err := web.CreateProxyKey(web.DefaultKeyDir); err != nil {
			return hint.Add(err, "run this command as root, and check that "+web.DefaultKeyDir+" can be written")
		}
		return nil
	}

	// Do not exit at once on a signal, because requests in progress have two seconds to complete.
	release := signals.DelayExit()
	defer release()

	isPublic := cmd.Bool("senders")
	proxyUIDs, err := lookupProxyUIDs(cmd.StringSlice("proxy-user"), isPublic)
	if err != nil {
		return err
	}
	opts := web.Options{
		Listen:    cmd.String("listen"),
		Socket:    inheritedFlag(cmd, "socket"),
		ProxyUIDs: proxyUIDs,
		Log:       slog.New(slog.NewTextHandler(c.err, nil)),
	}

	if isPublic {
		if !cmd.IsSet("listen") {
			opts.Listen = web.DefaultSenderListen
		}
		return web.NewSenderServer(opts).Run(cmd.Context)
	}

	opts.KeyDir = web.DefaultKeyDir
	opts.OnListen = c.announceURL
	if os.Getenv("RUNTIME_DIRECTORY") == filepath.Dir(control.LockoutMarker) {
		opts.LockoutMarker = control.LockoutMarker // systemd removes the directory when the service stops
	}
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

// lookupProxyUIDs returns the UIDs of the named users. If names is empty and the page is the public one, it looks up
// defaultProxyUsers instead and skips the users that do not exist.
func lookupProxyUIDs(names []string, isPublic bool) (uids []uint32, err error) {
	useDefaults := len(names) == 0 && isPublic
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

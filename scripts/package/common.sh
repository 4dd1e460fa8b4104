#!/bin/sh
# Functions for the scripts of the packages, which build.sh puts behind this, and for the Makefile.
# Those scripts have no `set -e` and end with 0: dpkg stops at a script that fails, and then other packages wait too.

unit=mxshield-agent.service
web=mxshield-web.service # this and the next are switched off until somebody enables them
sender=mxshield-sender.service
hook=mxshield-hook.socket # the agent's unit starts it
watch='mxshield-watch@*.service' # one for each program that watches

# make_people makes the groups that may use the agent: mxshield for everything, mxshield-desk to ask and to let one address in,
# mxshield-complain for scripts that pass on complaints. The helpdesk's web page has a user with the rights of the second one.
# The page for blocked senders has a user of its own, and so have the programs that watch. The agent's is in all these groups, because he
# opens a socket to each.
make_people() {
	for group in mxshield mxshield-desk mxshield-complain; do
		getent group "$group" >/dev/null || groupadd --system "$group" || true
	done
	getent passwd mxshield-web >/dev/null ||
		useradd --system --gid mxshield-desk --home-dir /nonexistent --no-create-home --shell /usr/sbin/nologin mxshield-web || true
	getent passwd mxshield-sender >/dev/null ||
		useradd --system --user-group --home-dir /nonexistent --no-create-home --shell /usr/sbin/nologin mxshield-sender || true
	getent passwd mxshield-watch >/dev/null ||
		useradd --system --user-group --home-dir /var/lib/mxshield-watch --no-create-home --shell /usr/sbin/nologin mxshield-watch || true
	getent passwd mxshield-agent >/dev/null ||
		useradd --system --user-group --groups mxshield,mxshield-desk,mxshield-complain,mxshield-sender,mxshield-watch \
			--home-dir /nonexistent --no-create-home --shell /usr/sbin/nologin mxshield-agent || true
}

# remove_people undoes it.
remove_people() {
	for user in mxshield-agent mxshield-web mxshield-sender mxshield-watch; do
		! getent passwd "$user" >/dev/null || userdel "$user" || true
	done
	for group in mxshield mxshield-desk mxshield-complain mxshield-sender mxshield-watch mxshield-agent; do
		! getent group "$group" >/dev/null || groupdel "$group" || true
	done
}

# make_config ROOT SAMPLE makes the groups, and a config where there is none. The config names the traps: it is for root and the
# group. Release 0.1.0 let everybody read it; who has set other rights since then keeps them.
make_config() {
	dir=$1/etc/mxshield
	file=$dir/mxshield.yaml
	[ -n "$1" ] || make_people
	if [ -d "$dir" ]; then narrow "$dir" 0755 0750; else install -d -m 0750 "$dir" && give "$dir"; fi
	if [ -e "$file" ]; then narrow "$file" 0644 0640; else install -m 0640 "$2" "$file" && give "$file"; fi
}

# update_hooks DIRECTORY replaces unedited copies of the hooks of release 0.3.0 in /etc/mxshield/hooks with those in DIRECTORY.
update_hooks() {
	for shipped in 'nft.sh 3632637132 2566' 'database.sh 1066938785 1366'; do
		copy=/etc/mxshield/hooks/${shipped%% *}
		if [ -f "$copy" ] && [ "$(cksum <"$copy")" = "${shipped#* }" ]; then
			cat "$1/${shipped%% *}" >"$copy.new" && chmod --reference="$copy" "$copy.new" && chown --reference="$copy" "$copy.new" && mv "$copy.new" "$copy"
		fi
	done
}

# disable_watchers removes the links of the enabled mxshield-watch@ units. deb-systemd-helper does not know instances of a template.
disable_watchers() {
	[ ! -d /etc/systemd/system ] || find /etc/systemd/system -type l -name "$watch" -lname '*/mxshield-watch@.service' -delete
}

give() { chgrp mxshield "$1" 2>/dev/null || true; }

# narrow PATH OLD NEW changes the mode, if it is still the old one.
narrow() {
	[ -n "$(find "$1" -maxdepth 0 -perm "$2" -uid "$(id -u)" -gid "$(id -g)")" ] || return 0
	chmod "$3" "$1"
	give "$1"
	echo "$1: from now on only for root and the group mxshield"
}

# make_action ROOT FILE puts the action where fail2ban looks for it. What somebody has changed, or an action of his own with that name,
# stays. The checksum in the last line shows whether anybody has changed it.
make_action() {
	action=$1/etc/fail2ban/action.d/mxshield.conf
	if [ -e "$action" ] && ! unchanged_action "$action"; then
		cmp -s "$2" "$action" || echo "$action: stays as it is, since it is not as we made it; that of this release is in share/mxshield/fail2ban"
		return 0
	fi
	install -D -m 0644 "$2" "$action"
	echo "# As installed: $(cksum <"$2")" >>"$action"
}

# unchanged_action FILE: release 0.2.0 wrote no checksum into it; this is that of its file.
unchanged_action() {
	sum=$(sed -n '$s/^# As installed: //p' "$1")
	case $sum in
	'') [ "$(cksum <"$1")" = '1088016802 970' ] ;;
	*) [ "$(sed '$d' "$1" | cksum)" = "$sum" ] ;;
	esac
}

# remove_action ROOT undoes it. Changes outlive a removal, as Debian wants it; `remove_action ROOT purge` deletes them too.
remove_action() {
	action=$1/etc/fail2ban/action.d/mxshield.conf
	if [ -e "$action" ] && { unchanged_action "$action" || { [ "${2:-}" = purge ] && grep -q "^# fail2ban's action for mxshield:" "$action"; }; }; then
		rm -f "$action"
	fi
	rmdir "$1/etc/fail2ban/action.d" "$1/etc/fail2ban" 2>/dev/null || true # where there is no fail2ban
}

# remove_files PREFIX: what `make install` has put there, of any release.
remove_files() {
	rm -rf "$1/share/mxshield"
	rm -f "$1/sbin/mxshield-agent" "$1/bin/mxshieldctl" "$1/lib/systemd/system/$unit" "$1/lib/systemd/system/$web" \
		"$1/lib/systemd/system/$sender" "$1/lib/systemd/system/$hook" "$1"/lib/systemd/system/mxshield-*@.service \
		"$1"/share/man/man?/mxshield* "$1"/share/bash-completion/completions/mxshield* \
		"$1"/share/zsh/site-functions/_mxshield* "$1"/share/fish/vendor_completions.d/mxshield*
}

# old_logs_say prints whom mxshield would have blocked by the logs of this host, if it is known within ten seconds. At the first signal
# replay leaves open what the DNS has not answered yet; while it still reads, it ends without a word.
old_logs_say() {
	timeout -k 1 9 mxshield-agent replay </dev/null 2>/dev/null | sed -n 's/^It would have blocked/By your old logs, mxshield would have blocked/p' || true
}

# stop_shielding stops the agent and takes the filter out of the kernel. `off` leaves a marker that would keep a later installation off.
# An agent that still runs needs the marker: without it, it would attach the filter again.
stop_shielding() {
	! ischroot 2>/dev/null || return 0 # an image that is made on a mail host
	stop_agent
	nft delete table inet mxshield 2>/dev/null || true # of a hook that was killed, or an edited copy of an older nft.sh
	pins=$(configured_pins)
	if mxshieldctl off --purge ${pins:+--pins "$pins"} >/dev/null; then
		rm -f /var/lib/mxshield/off /run/mxshield/watch.off
		rmdir /run/mxshield 2>/dev/null || true
	else
		echo 'mxshield: the filter may still be in the kernel; a reboot ends it. After a new installation: mxshieldctl on' >&2
	fi
}

# stop_agent: without systemd somebody else has started it. start-stop-daemon is a part of dpkg.
stop_agent() {
	if [ -d /run/systemd/system ]; then
		[ ! -e /run/mxshield-web ] || systemctl stop "$web" || true
		[ ! -e /run/mxshield-sender ] || systemctl stop "$sender" || true
		systemctl stop "$watch" || true
		systemctl stop "$unit" || true
	elif agent=$(command -v mxshield-agent) && command -v start-stop-daemon >/dev/null; then
		start-stop-daemon --stop --quiet --oknodo --retry TERM/10/KILL/5 --exec "$agent" || true
	fi
}

# configured_pins prints the value of the key `pins`, with or without quotes; nothing if there is none.
configured_pins() {
	sed -n "/^pins:/{
		s/^pins:[[:space:]]*//
		s/[[:space:]]#.*//
		s/[[:space:]]*\$//
		s/^\"\(.*\)\"\$/\1/
		s/^'\(.*\)'\$/\1/
		p
	}" /etc/mxshield/mxshield.yaml 2>/dev/null || true
}

# uninstall ROOT PREFIX undoes `make install`.
uninstall() {
	if [ -z "$1" ]; then
		PATH=$2/sbin:$2/bin:$PATH
		[ ! -d /run/systemd/system ] || systemctl --quiet disable "$unit" "$web" "$sender" || true
		stop_shielding
		disable_watchers
	fi
	remove_files "$1$2"
	remove_action "$1"
	[ -n "$1" ] || [ ! -d /run/systemd/system ] || systemctl daemon-reload
	echo 'uninstalled; to delete config, blocks and group too: rm -r /etc/mxshield /var/lib/mxshield*; userdel mxshield-agent; userdel mxshield-web; userdel mxshield-sender; userdel mxshield-watch; groupdel mxshield; groupdel mxshield-desk; groupdel mxshield-complain'
}

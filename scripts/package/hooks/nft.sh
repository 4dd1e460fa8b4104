#!/bin/sh
# Drops TCP packets from blocked sources to the MX ports with nftables, on this host or on a router:
#
#     mxshieldctl watch -- ./nft.sh ssh router nft -f -
#
# The arguments are the command that reads the ruleset. The service passes none, so change the default here:
[ $# -gt 0 ] || set -- nft -f -

# Other ports stay open, because a user who shares an address with an infected machine must still be able to submit mail.
# mxshieldctl passes the agent's `ports.mx` and `exempt` in a file. Without it, port 25 is closed on all addresses.
#
# There is one set per action, address family and prefix length, such as block4_24. Unlike an interval set, these take nested networks, a
# timeout per network, and single updates. The rules test the longest prefixes first, so the most specific entry decides.
# The table is deleted when the hook ends.

drop_table='add table inet mxshield
delete table inet mxshield'

batch=$(mktemp) || exit
exec 3>&1 >"$batch"
status=0
trap 'status=1' HUP INT TERM # this also interrupts read

# name_set ACTION FAMILY BITS sets $name. Single sources, which are most entries, are in source4 and source6.
name_set() {
	case $1$2/$3 in
	block4/32 | block6/64) name=source$2 ;;
	*) name=$1$2_$3 ;;
	esac
}

# make_mask BITS GROUPS WIDTH FORMAT SEPARATOR sets $mask to a netmask of GROUPS groups of WIDTH bits.
make_mask() {
	mask='' group=0
	while [ $group -lt "$2" ]; do
		ones=$(($1 - group * $3))
		ones=$((ones < 0 ? 0 : ones > $3 ? $3 : ones))
		# shellcheck disable=SC2059 # the format is one of two constants
		mask=$mask${mask:+$5}$(printf "$4" $(((1 << $3) - (1 << ($3 - ones)))))
		group=$((group + 1))
	done
}

# write_port_rules adds the rules that select the packets to which blocks apply.
write_port_rules() {
	ports=25 exempt=''
	if [ -f "${MXSHIELD_PORTS_FILE:-}" ]; then
		while read -r key values; do
			case $key in
			mx) ports=$values ;;
			exempt) exempt=$values ;;
			esac
		done <"$MXSHIELD_PORTS_FILE"
	fi

	for network in $exempt; do
		case $network in
		*:*) echo "add rule inet mxshield mail ip6 daddr $network accept" ;;
		*) echo "add rule inet mxshield mail ip daddr $network accept" ;;
		esac
	done
	for port in $ports; do
		echo "add rule inet mxshield mail tcp dport $port jump clients"
	done
}

# write_rules replaces the rules with a lookup in each set of $in_use.
write_rules() {
	echo 'flush chain inet mxshield clients'
	for entry in $(echo "$in_use" | tr ' ' '\n' | sort -t / -k 3,3nr); do
		action=${entry%%/*} length=${entry##*/} verdict=drop
		[ "$action" = block ] || verdict=accept
		case $entry in
		*/4/*) match=ip && name_set "$action" 4 "$length" && make_mask "$length" 4 8 %d . ;;
		*) match=ip6 && name_set "$action" 6 "$length" && make_mask "$length" 8 16 %x : ;;
		esac
		echo "add rule inet mxshield clients $match saddr & $mask @$name $verdict"
	done
}

in_use=' ' # the sets that exist, each as ACTION/FAMILY/BITS
while [ $status = 0 ] && read -r what prefix seconds scope _; do
	case $what in
	all)
		exec >"$batch"
		echo "$drop_table"
		echo 'add table inet mxshield'
		echo 'add chain inet mxshield clients'
		echo 'add chain inet mxshield mail { type filter hook prerouting priority -10; }'
		write_port_rules
		in_use=' ' new_sets='' initial=1
		continue
		;;
	now)
		[ -z "$new_sets" ] || write_rules
		"$@" <"$batch" >&3 || status=$? # the service restarts the hook
		exec >"$batch"
		new_sets='' initial=''
		continue
		;;
	esac

	address=${prefix%/*} bits=${prefix#*/} family=4
	case $address in *:*) family=6 ;; esac
	for action in block allow; do
		case $initial$in_use in " "*"$action/$family/$bits "*)
			name_set $action $family "$bits"
			echo "add element inet mxshield $name { $address }" # deleting an element that does not exist is an error
			echo "delete element inet mxshield $name { $address }"
			;;
		esac
	done
	case $what/$scope in
	allow/* | block/mx | block/all) name_set "$what" $family "$bits" ;;
	*) continue ;;
	esac
	case $in_use in
	*" $what/$family/$bits "*) ;;
	*)
		echo "add set inet mxshield $name { type ipv${family}_addr; flags timeout; }"
		in_use="$in_use$what/$family/$bits " new_sets=1
		;;
	esac
	if [ "$what" = block ] && [ "$seconds" != 0 ]; then
		address="$address timeout $((seconds / 86400))d$((seconds % 86400))s" # nft rejects more than eight digits of seconds
	fi
	echo "add element inet mxshield $name { $address }"
done

trap '' HUP INT TERM
rm -f "$batch"
echo "$drop_table" | "$@" >&3 || exit
exit $status

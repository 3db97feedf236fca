//! Tests builds and containers on hosts that lack a privilege or a program, or that have an old version of one. Needs
//! root, uidmap, slirp4netns, passt and busybox-static.

use std::process::Command;

/// Runs `script` on a new simulated host. Each of its commands must succeed.
fn on_new_host(script: &str) {
    let place = tempfile::tempdir().unwrap();
    let output = Command::new("timeout")
        .args("--signal=KILL 120 unshare --net --pid --mount-proc --kill-child bash -c".split(' '))
        .arg([include_str!("restricted.sh"), script].concat())
        .current_dir(place.path())
        .env("PROGRAM", env!("CARGO_BIN_EXE_trierarch"))
        .env(
            "AS_USER",
            std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/../integration/as-user",
        )
        .output()
        .unwrap();

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn an_old_slirp4netns_works_and_its_name_server_is_blocked() {
    on_new_host(
        r#"
        stand_in pasta <<<'exit 1'
        stand_in slirp4netns <<<'
            case "$*" in
                --help) /usr/bin/slirp4netns --help | grep -v disable-dns ;;
                *--disable-dns*) exit 1 ;;
                *) exec /usr/bin/slirp4netns "$@" ;;
            esac'
        build
        reaches_neighbour
        refuses 'Permission denied' user run --rm --network host box ip route get 169.254.131.3
        "#,
    );
}

#[test]
fn pasta_gets_a_path_that_its_app_armor_profile_allows() {
    on_new_host(
        r#"
        stand_in slirp4netns <<<'exit 1'
        stand_in pasta <<<'echo "$*" | grep -qE "netns /run/user/[0-9]+/netns/[^/]+$" && exec /usr/bin/pasta "$@"'
        build
        reaches_neighbour
        "#,
    );
}

#[test]
fn a_mirror_on_loopback_is_used_without_an_uplink() {
    on_new_host(
        r#"
        make_private /etc
        install -d -m 755 /etc/trierarch
        echo 'mirrors: {images.test: {endpoint: ["http://127.0.0.1:5999"]}}' >/etc/trierarch/registries.yaml
        busybox httpd -f -vv -p 127.0.0.1:5999 -h www 2>requests &
        until busybox wget -Y off -qO- http://127.0.0.1:5999/; do sleep 0.05; done

        # The mirror has no images, so the rest of the pull does not matter.
        "$AS_USER" --no-tun user trierarch run --rm images.test/tool:1 &>out &
        until grep -q /v2 requests || ! kill -0 $!; do sleep 0.05; done
        grep /v2 requests
        grep /dev/net/tun out
        "#,
    );
}

#[test]
fn a_missing_or_failing_nft_leaves_nothing_behind() {
    on_new_host(
        r#"
        make_private /usr/sbin
        build
        stand_in nft <<<'echo no nf_tables >&2; exit 1'
        refuses 'cannot create the container bridge.*no nf_tables' user run --rm box true

        rm user/bin/nft /usr/sbin/nft
        refuses 'sudo .* nftables' user run --rm box true

        user run --rm --network none box true
        user down --images
        until has_no_processes; do sleep 0.1; done
        "#,
    );
}

#[test]
fn subordinate_ids_of_a_directory_service_come_from_getsubids() {
    on_new_host(
        r#"
        # newuidmap falls back to the files, because this module does not exist.
        make_private /etc
        echo 'subid: absent' >>/etc/nsswitch.conf
        stand_in getsubids <<<'echo "0: user 100000 10"'
        refuses 'nsswitch.conf' build
        lacks usermod

        stand_in getsubids <<<'echo "0: $(tr : " " </etc/subuid)"'
        build
        "#,
    );
}

#[test]
fn a_missing_capability_is_named_and_root_is_not_advised() {
    on_new_host(
        r#"
        # Whether the real program needs the capability depends on how it was built.
        stand_in newuidmap <<<'exit 1'
        without=(setpriv --bounding-set=-sys_admin)
        sed "s/^exec setpriv/exec ${without[*]}/" "$AS_USER" >as-user
        chmod 755 as-user
        refuses CAP_SYS_ADMIN ./as-user user trierarch run box

        refuses usermod ./as-user --no-subordinate-ids user trierarch run box
        lacks 'as root'
        refuses 'as root' "$AS_USER" --no-subordinate-ids user trierarch run box
        "#,
    );
}

#[test]
fn a_masked_proc_is_explained() {
    on_new_host(
        r#"
        # This namespace has inherited other mounts of /proc, and the kernel accepts any that is not masked.
        findmnt -rn -t proc -o TARGET | tac | xargs -n 1 umount --lazy
        mount -t proc proc /proc
        mount --bind -o ro /proc/sys /proc/sys

        build
        refuses systempaths=unconfined user run --rm --network none box true
        refuses systempaths=unconfined user up
        lacks 'as root'
        echo 'RUN ["/busybox", "true"]' >>context/Containerfile
        refuses systempaths=unconfined build
        "#,
    );
}

#[test]
fn a_build_without_mounts_gives_the_same_image() {
    on_new_host(
        r#"
        export SOURCE_DATE_EPOCH=1700000000
        privileged() { TRIERARCH_DATA_DIR=$place/plain/data "$PROGRAM" "$@"; }
        confined() { TRIERARCH_DATA_DIR=$place/overlay/data setpriv --bounding-set=-sys_admin "$PROGRAM" "$@"; }
        mkdir plain overlay
        mount -t tmpfs none plain
        make_private "$place/overlay"

        # The last layer of the base has a whiteout and an opaque directory.
        echo 'web:x:101:102::/:/bin/sh' >context/passwd
        printf '%s\n' 'COPY passwd /etc/' 'COPY passwd /srv/old/' 'COPY passwd /srv/gone' \
            'RUN ["/busybox", "sh", "-c", "/busybox rm -r /srv/*; /busybox mkdir /srv/old"]' >>context/Containerfile
        privileged build -t base context
        privileged image export base --output base.tar
        confined image import base.tar
        refuses 'RUN.*CAP_SYS_ADMIN' confined build -t other context

        tar -cf context/www.tar www
        printf '%s\n' 'FROM base AS first' 'ADD www.tar /srv/' 'FROM base' 'COPY --from=first /srv /copy' \
            'COPY --chown=web passwd /etc/' 'COPY --link passwd /linked/' 'USER web' 'WORKDIR /etc' \
            'WORKDIR /srv/gone' >context/Containerfile
        expected=$(privileged build -q -t app context)
        [ "$(confined build -q -t app context)" = "$expected" ]
        "#,
    );
}

#[test]
fn a_simulated_cluster_is_offered_and_works_where_pods_cannot_run() {
    on_new_host(
        r#"
        without_capabilities() { setpriv --bounding-set=-all env TRIERARCH_DATA_DIR="$place/data" "$PROGRAM" "$@"; }
        without_ids() { "$AS_USER" --no-subordinate-ids user trierarch "$@"; }
        for program in without_capabilities without_ids; do
            refuses 'trierarch up --simulate' $program up
            $program up --simulate
            $program raft status
            $program down --images
        done
        has_no_processes
        "#,
    );
}

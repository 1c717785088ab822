//! crashcheck causes no effect that the user did not ask for, and deletes nothing that it did not create.
//!
//! The scripts mount `/mnt`, so that no overlay of a temporary directory covers their files.

use std::net::TcpListener;

use super::containers::check;

/// Counts the connections that are waiting.
fn connections(listener: &TcpListener) -> usize {
    listener.set_nonblocking(true).unwrap();
    listener.incoming().take_while(Result::is_ok).count()
}

pub(crate) fn file_moved_into_a_copy_is_kept() {
    check(
        r#"mount -t tmpfs none /mnt; cp crashcheck /mnt; cd /mnt; mkdir -p in app/data app/log; ln -s /mnt/in app/data/in
        moves() {
          echo only copy >in/photo; script=$1; shift
          ./crashcheck "$@" -- sh -c "$script; sync app/data" 2>said || :
          test ! -e in/photo; grep 'kept in /mnt/app/crashcheck-found-1' said
          grep -r 'only copy' app/crashcheck-found-1; rm -r app/crashcheck-found-1
        }
        both='--dir app/data --dir app/log'
        moves 'mv in/photo app/data' record -o run.trace $both
        moves 'mv in/photo app/data' record -o run.trace $both --no-ptrace
        moves '(cd app/data; gzip <../../in/photo >photo.gz; rm ../../in/photo)' record -o run.trace $both
        moves 'mv app/data/in/photo app/data' fault --dir app/data --call fsync --error EIO
        moves 'mv in/photo app/data' mount app/data --losses 1
        ln -s target in/link; ./crashcheck record -o run.trace $both -- mv in/link app/data || :
        [ "$(readlink app/crashcheck-found-1/mnt/in/link)" = target ]; rm -r app/crashcheck-found-1
        ./crashcheck record -o run.trace $both -- sh -c 'echo 1 >in/scratch; rm in/scratch; echo 1 >app/data/a; rm app/data/a'
        [ "$(ls app | xargs)" = 'data log' ]"#,
    );
}

pub(crate) fn original_that_is_emptied_after_a_copy_is_kept() {
    check(
        r#"mount -t tmpfs none /mnt; cp crashcheck /mnt; cd /mnt; mkdir -p in app/data app/log; ln -s in/photo link
        both='--dir app/data --dir app/log'; echo old >app/data/photo
        destroys() {
          echo only copy >in/photo; script=$1; shift
          ./crashcheck "$@" -- sh -c "cp in/photo app/data; $script; sync app/data" || :
          [ "$(cat in/photo)" != 'only copy' ]
          [ "$(grep -r 'only copy' app/crashcheck-found-1 | wc -l)" = 1 ]; rm -r app/crashcheck-found-1
        }
        for script in ': >in/photo' ': >link' 'truncate -s 0 in/photo' 'shred -u in/photo' ': >in/new; mv in/new in/photo' \
          'perl -e "truncate q(in/photo), 0"' 'perl -e "open F, q(>>in/photo); truncate F, 0"'; do
          destroys "$script" record -o run.trace $both
        done
        destroys ': >in/photo' record -o run.trace $both --no-ptrace
        destroys ': >in/photo' mount app/data --losses 1
        echo earlier >in/log
        ./crashcheck record -o run.trace $both -- sh -c 'echo 1 >>in/log; echo 1 >in/own; echo 2 >in/own; echo 1 >app/data/photo'
        [ "$(ls app | xargs)" = 'data log' ]"#,
    );
}

pub(crate) fn rerun_repeats_no_effect() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    check(&format!(
        r#"fill; mount -t tmpfs none /mnt; mkfifo /mnt/pipe; exec 4<>/mnt/pipe
        python3 -Sc 'import socket
server = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); server.bind("/mnt/socket")
while server.recv(9) != b"end": print("datagram", flush=True)' >/mnt/datagrams &
        await 'test -e /mnt/socket'
        send='import socket, sys; socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(sys.argv[1].encode(), "/mnt/socket")'
        effects="echo paid >&3; echo piped >/mnt/pipe; echo order >/dev/tcp/127.0.0.1/{port}; python3 -Sc '$send' hello; :"
        for run in ./crashcheck "$root"; do
          $run test --tears 0 --dir data -- bash -c "$synced; $effects" 3>>/mnt/ledger 2>said
          grep 'must succeed when run again' said
        done
        python3 -Sc "$send" end; wait; echo end >&4
        [ "$(sed /end/q <&4 | cat - /mnt/ledger /mnt/datagrams | xargs)" = 'piped piped end paid paid datagram datagram' ]"#
    ));
    assert_eq!(connections(&listener), 2);
}

pub(crate) fn rerun_sends_no_signal() {
    check(
        r#"fill; sleep 100 & target=$!
        $root test --tears 0 --dir data -- sh -c "[ ! -e data/tmp ] || kill -KILL $target || exit; $synced" >said
        grep 'it uses signals' said; kill $target; ends 143 wait $target"#,
    );
}

pub(crate) fn recovery_that_needs_the_network_is_not_accused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let test = format!(
        r#"fill; script="if [ -e data/tmp ]; then echo recovered >/dev/tcp/127.0.0.1/{port}; fi; $synced""#
    );
    check(&format!(
        r#"{test}
        for run in ./crashcheck "$root"; do
          $run test --tears 0 --dir data -- bash -ec "$script" >said
          grep 'left out: .* after a crash, it connects to 127.0.0.1:{port}.* --unconfined-reruns' said
        done"#
    ));
    assert_eq!(connections(&listener), 0);
    check(&format!(
        r#"{test}; ./crashcheck test --tears 0 --unconfined-reruns --dir data -- bash -ec "$script""#
    ));
    assert_ne!(connections(&listener), 0);
}

/// The checker waits in its third run while the user saves some files. Its own files are not kept.
pub(crate) fn files_saved_during_the_search_are_kept() {
    check(
        r#"fill; record; mkfifo go
        checker='echo . >>../runs; [ $(wc -l <../runs) != 3 ] || read _ <../go; echo own >scratch; mkdir -p work; grep -aq . conf'
        $root explore run.trace --tears 0 --check "$checker" &
        await '[ $(wc -l <runs) = 3 ]'
        echo notes >data/notes; mkdir data/new; echo draft >data/new/draft; echo edit >>data/sub/a
        echo >go; wait $!; is_intact
        cd crashcheck-found-1; [ "$(find . -type f | sort | xargs cat | xargs)" = 'kept edit draft notes' ]
        cd ..; rm -r crashcheck-found-1; hang; echo late >data/late; kill -KILL $!
        await '! ls -d .crashcheck-*'; grep late crashcheck-found-1/late; rm -r crashcheck-found-1
        $root test --tears 0 --dir data -- sh -c "$synced; echo 1 >>data/log"; ! ls -d crashcheck-found-*"#,
    )
    .err_has("what no state contains is now in");
}

pub(crate) fn file_moved_to_a_path_of_the_checker_is_kept() {
    check(
        r#"echo only copy >photo; [ "$(stat -c %W photo)" != 0 ] || exit 0; fill; record; mkfifo go
        checker='echo own >scratch; echo . >>../runs; [ $(wc -l <../runs) != 5 ] || read _ <../go; grep -aq . conf'
        $root explore run.trace --tears 0 --check "$checker" &
        await '[ $(wc -l <runs) = 5 ]'
        mv photo data/scratch; echo >go; wait $!; is_intact
        [ "$(cat crashcheck-found-1/scratch)" = 'only copy' ]"#,
    );
}

/// The checker has written both paths before the user does, and waits meanwhile.
pub(crate) fn edit_at_a_path_of_the_checker_is_kept() {
    check(
        r#"fill; echo old >data/log; record; mkfifo go
        checker='echo own >scratch; echo recovered >>log; echo . >>../runs; [ $(wc -l <../runs) != $WAITS ] || read _ <../go; grep -aq . conf'
        for run in 1 2 5; do
          : >runs; WAITS=$run $root explore run.trace --tears 0 --check "$checker" &
          await "[ \$(wc -l <runs) = $run ]"
          echo notes >data/scratch; echo edit >>data/log; echo >go; wait $!; is_intact
          [ "$(grep -rhx -e notes -e edit crashcheck-found-1 | sort | xargs)" = 'edit notes' ]; rm -r crashcheck-found-1
        done
        WAITS=0 $root explore run.trace --tears 0 --check "cat conf >copy; $checker"; [ -z "$(find . -name 'crashcheck-found-*')" ]"#,
    );
}

/// The edit leaves the length as it is, like an update of a database.
pub(crate) fn edit_in_a_large_file_of_the_checker_is_kept() {
    check(
        r#"fill; record; mkfifo go
        checker='truncate -s 1100K db; echo . >>../runs; [ $(wc -l <../runs) != $WAITS ] || read _ <../go; grep -aq . conf'
        for run in 1 2 4; do
          : >runs; WAITS=$run $root explore run.trace --tears 0 --check "$checker" &
          await "[ \$(wc -l <runs) = $run ]"
          echo edit 1<>data/db; echo >go; wait $!; is_intact
          grep -raq edit crashcheck-found-1; [ $(ls crashcheck-found-1 | wc -l) = 1 ]; rm -r crashcheck-found-1
        done
        WAITS=0 $root explore run.trace --tears 0 --check "date +%N >db; $checker"; [ -z "$(find . -name 'crashcheck-found-*')" ]"#,
    );
}

/// Every check finds the linked files as they really are, and changes them.
pub(crate) fn recovery_cannot_harm_what_a_link_leads_to() {
    check(
        r#"fill; mount -t tmpfs none /mnt; mkdir /mnt/one /mnt/two /mnt/logs
        echo real >/mnt/one/file; echo real >/mnt/two/file; ln -s /mnt/one/file data/file; ln -s /mnt/two data/dir
        mkdir /mnt/far; echo real >/mnt/far/file; ln -s /mnt/far/file /mnt/two/onward
        ln -s /mnt/one/absent data/absent; record
        checker='grep real file dir/file && : >file && : >dir/onward && rm dir/file && : >absent && echo ran >>/mnt/logs/log && grep -aq . conf'
        for run in "./crashcheck explore" "./crashcheck explore --nested 1" "$root explore"; do
          $run run.trace --tears 0 --check "$checker"
          [ "$(cat /mnt/one/* /mnt/two/file /mnt/far/file | xargs)" = 'real real real' ]; test ! -e /mnt/one/absent; rm /mnt/logs/log; is_intact
        done"#,
    );
}

/// Many container images keep their application in `/usr/src/app`.
pub(crate) fn linked_data_under_usr_is_protected() {
    check(
        r#"fill; mount -t tmpfs none /usr/src; echo real >/usr/src/file; ln -s /usr/src/file data/file; record
        $root explore run.trace --tears 0 --check ': >file && grep -aq . conf'; grep real /usr/src/file"#,
    );
}

pub(crate) fn further_link_is_protected_among_many() {
    check(
        r#"fill; mount -t tmpfs none /mnt; mkdir /mnt/near /mnt/far /mnt/many
        echo real >/mnt/far/file; ln -s /mnt/far/file /mnt/near/onward; ln -s /mnt/near data/dir
        for n in $(seq 50); do : >/mnt/many/$n; ln -s /mnt/many/$n data/link$n; done; record
        for run in ./crashcheck "$root"; do
          $run explore run.trace --tears 0 --check ': >dir/onward && grep -aq . conf'; grep real /mnt/far/file
        done"#,
    );
}

pub(crate) fn link_that_cannot_be_protected_is_refused() {
    check(
        r#"fill; mount -t tmpfs -o nr_inodes=0 none /mnt; (cd /mnt; seq 100000 | xargs touch)
        refuses() {
          ln -sfn "$2" data/link; record
          ends 3 $1 explore run.trace --check 'grep -aq . conf' 2>said; grep "cannot be protected .* $3" said; is_intact
          $1 test --tears 0 --dir data -- sh -c "$synced"
        }
        refuses "$root" .. 'contains the directory'
        refuses ./crashcheck /mnt '100000 entries'
        refuses ./crashcheck / 'root directory'"#,
    );
}

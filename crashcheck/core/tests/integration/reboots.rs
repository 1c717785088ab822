//! Hard links and media faults on the simulated disk, and what a kill or a power loss leaves of it.

use crashcheck_core::disk::{Disk, Fate};

/// A disk whose file `a` durably holds `old`.
fn disk() -> Disk {
    let disk = Disk::default();
    disk.create("a").unwrap().write_at(b"old", 0).unwrap();
    disk.track();
    disk
}

#[test]
fn a_linked_file_has_one_content_and_keeps_its_space_until_the_last_name_goes() {
    let disk = disk();
    disk.set_capacity(Some(1));
    disk.hard_link("a", "b").unwrap();
    assert!(disk.hard_link("a", "b").is_err());
    disk.rename("a", "b").unwrap();
    disk.corrupt("a", 2, b"e and more").unwrap();
    assert_eq!(disk.read("b").unwrap(), b"ole");
    disk.remove("a").unwrap();
    assert_eq!(disk.available_space().unwrap(), 0);
    disk.remove("b").unwrap();
    assert_eq!(disk.available_space().unwrap(), 512);
}

#[test]
fn a_power_loss_loses_keeps_or_tears_what_a_kill_has_left_unsynced() {
    let disk = disk();
    let file = disk.open("a").unwrap();
    assert!(file.try_lock().unwrap());
    file.write_at(b"new", 0).unwrap();
    disk.hard_link("a", "b").unwrap();
    let killed = disk.after_kill();
    assert_eq!(killed.read("b").unwrap(), b"new");
    assert!(killed.open("a").unwrap().try_lock().unwrap());
    for (fate, content, links) in
        [(Fate::Lost, b"old", 1), (Fate::Kept, b"new", 2), (Fate::Torn(1), b"nld", 1)]
    {
        let after = killed.after_power_loss(|| fate);
        assert_eq!(after.read("a").unwrap(), content);
        assert_eq!(after.open("a").unwrap().links(), links);
        assert_eq!(after.durable_image(), after.image());
    }
}

#[test]
fn media_faults_survive_a_power_loss_and_sync_nothing() {
    let disk = disk();
    disk.open("a").unwrap().write_at(b"new", 0).unwrap();
    disk.corrupt("a", 0, b"?").unwrap();
    assert_eq!(disk.after_power_loss(|| Fate::Lost).read("a").unwrap(), b"?ld");
    disk.add_bad_sector("a", 1).unwrap();
    assert_eq!(disk.after_power_loss(|| Fate::Lost).bad_sectors(), [("a".to_owned(), 0)]);
}

use super::*;

const MINUTE: Duration = Duration::from_mins(1);

fn disk() -> Disk {
    Disk { path: "/dev/sda".to_owned(), ..Disk::default() }
}

fn installed(config: Config) -> Facts {
    Facts { config, ..Facts::default() }
}

fn live(config: Config, medium: Medium, elapsed: Duration) -> Facts {
    Facts { config, medium: Some(medium), elapsed, ..Facts::default() }
}

/// The first step of a boot: its effect, or the code with which the machine waits in maintenance mode.
fn first(facts: &Facts) -> Result<Effect, StateCode> {
    match step(&Phase::Preparing, facts) {
        Step::Do(effect) => Ok(effect),
        Step::Wait { phase, status, is_in_maintenance } => {
            assert!(is_in_maintenance && phase == Phase::Preparing);
            Err(status.code)
        }
    }
}

#[test]
fn a_disk_starts_its_node_only_with_a_usable_state_and_configuration() {
    let why = String::new;
    let usable = || installed(Config::Usable);
    for (facts, expected) in [
        (usable(), Ok(Effect::Start)),
        (Facts { storage: Storage::Locked(why()), ..usable() }, Err(StateCode::Locked)),
        (Facts { storage: Storage::Unusable(why()), ..usable() }, Err(StateCode::UnusableState)),
        (Facts { platform: Some(why()), ..usable() }, Err(StateCode::Waiting)),
        (installed(Config::Absent), Err(StateCode::NoConfiguration)),
        (installed(Config::Refused(why())), Err(StateCode::NoConfiguration)),
        (installed(Config::Unusable(why())), Err(StateCode::Waiting)),
        (installed(Config::OtherArguments), Ok(Effect::SetArguments)),
        (Facts { is_member: true, ..installed(Config::OtherArguments) }, Ok(Effect::Start)),
        (
            installed(Config::Encrypting),
            Ok(Effect::Reboot("its state is to be encrypted".to_owned())),
        ),
    ] {
        assert_eq!(first(&facts), expected, "{facts:?}");
    }
}

#[test]
fn an_unattended_installation_waits_for_a_stable_list_of_disks() {
    let medium = |seconds, is_adopted| Medium {
        target: Some(Ok(disk())),
        disks_unchanged_for: Duration::from_secs(seconds),
        is_adopted,
        ..Medium::default()
    };
    let install = || Ok(Effect::Install(Box::new(disk())));
    for (medium, expected) in [
        (medium(14, false), Err(StateCode::Waiting)),
        (medium(15, false), install()),
        (medium(0, true), install()),
        (Medium { target: Some(Err(String::new())), ..medium(99, true) }, Err(StateCode::Waiting)),
    ] {
        let facts = live(Config::Usable, medium, 60 * MINUTE);
        assert_eq!(first(&facts), expected, "{facts:?}");
    }
}

#[test]
fn a_medium_replaces_an_installed_node_only_for_an_operator() {
    let beside = |is_foreign, hand_overs| Medium {
        node: Some(InstalledNode {
            disk: "/dev/sdb".to_owned(),
            is_foreign,
            cluster: None,
            hand_overs,
        }),
        target: Some(Ok(disk())),
        disks_unchanged_for: MINUTE,
        ..Medium::default()
    };
    let (starts, waits) = (Ok(Effect::HandOver("/dev/sdb".to_owned())), Err(StateCode::HasNode));
    let install = Ok(Effect::Install(Box::new(disk())));
    for (config, medium, minutes, expected) in [
        (Config::Usable, beside(false, 0), 0, &starts),
        (Config::Unusable(String::new()), beside(false, 1), 0, &starts),
        (Config::Absent, beside(false, 0), 1, &waits),
        (Config::Absent, beside(false, 0), 2, &starts),
        (Config::Usable, beside(true, 0), 1, &waits),
        (Config::Usable, beside(true, 0), 2, &starts),
        (Config::Usable, beside(false, 2), 9, &waits),
        (Config::Usable, beside(false, 2), 10, &starts),
        (Config::Usable, Medium { is_attended: true, ..beside(false, 0) }, 99, &waits),
        (Config::Usable, Medium { is_adopted: true, ..beside(true, 0) }, 0, &install),
    ] {
        let facts = live(config, medium, minutes * MINUTE);
        assert_eq!(first(&facts), *expected, "{facts:?}");
    }
}

#[test]
fn a_name_comes_from_the_platform_a_lease_or_the_hardware() {
    let name = |text: &str| text.parse::<NodeName>().ok();
    for (platform, lease, has_static_address, seconds, expected) in [
        ("cloud", "HOSTNAME=lease", false, 0, "cloud"),
        ("", "ADDRESS=10.0.0.1\nHOSTNAME=Lease.example.org", false, 0, "lease"),
        ("", "HOSTNAME=localhost", false, 0, "hardware"),
        ("", "", true, 0, "hardware"),
        ("", "", false, 30, "hardware"),
        ("", "", false, 29, ""),
    ] {
        let leases = Vec::from_iter((!lease.is_empty()).then(|| lease.to_owned()));
        let hardware = name("hardware").unwrap();
        let names = Names { platform: name(platform), leases, has_static_address, hardware };
        let facts =
            Facts { elapsed: Duration::from_secs(seconds), ..installed(Config::Unnamed(names)) };
        assert_eq!(first(&facts).ok(), name(expected).map(Effect::StoreName), "{facts:?}");
    }
}

#[test]
fn only_a_member_gives_up_a_trial_and_a_failure_is_never_repeated_without_a_pause() {
    let on_trial = |is_member| Facts {
        is_member,
        can_fall_back: true,
        ..installed(Config::Unusable("why".to_owned()))
    };
    let fall_back = Effect::FallBack("why".to_owned());
    assert_eq!(first(&on_trial(true)), Ok(fall_back.clone()));
    assert_eq!(first(&on_trial(false)), Err(StateCode::Waiting));
    let failure = || Err(Failure::Passing("why".to_owned()));
    let hindered = Effect::Start.next_phase(failure());
    assert_eq!(step(&hindered, &on_trial(true)), Step::Do(fall_back.clone()));
    assert!(matches!(
        step(&hindered, &on_trial(false)),
        Step::Wait { phase: Phase::Preparing, .. }
    ));
    for effect in [fall_back, Effect::Reboot(String::new())] {
        let step = step(&effect.next_phase(failure()), &on_trial(true));
        assert!(matches!(step, Step::Wait { is_in_maintenance: true, .. }), "{step:?}");
    }
}

#[test]
fn the_code_of_the_daemon_decides_the_maintenance_mode_and_its_words_do_not() {
    use StateCode::{Joined, Outside, Ready, Rejected, Stopped};
    let mut phase = Effect::Start.next_phase(Ok(()));
    for (minutes, code, expected) in [
        (0, None, false),
        (1, Some(Outside), true),
        (2, Some(Rejected), true),
        (3, Some(Joined), false),
        (13, Some(Joined), false),
        (14, Some(Joined), true),
        (15, Some(Ready), false),
        (16, Some(Joined), false),
        (17, Some(Stopped), true),
        (18, None, false),
        (29, None, true),
    ] {
        let daemon = code.map(|code| Status::new(code, "has stopped"));
        let facts = Facts { daemon, elapsed: minutes * MINUTE, ..Facts::default() };
        let Step::Wait { phase: next, is_in_maintenance, .. } = step(&phase, &facts) else {
            panic!("an effect after {minutes} minutes");
        };
        assert_eq!(is_in_maintenance, expected, "after {minutes} minutes");
        phase = next;
    }
}

#[test]
fn a_full_disk_opens_the_maintenance_mode_of_a_ready_member() {
    let daemon = Some(Status::new(StateCode::Ready, "ready"));
    for space_problem in [None, Some("full")] {
        let facts = Facts { daemon: daemon.clone(), space_problem, ..Facts::default() };
        let Step::Wait { is_in_maintenance, .. } = step(&Effect::Start.next_phase(Ok(())), &facts)
        else {
            panic!("an effect");
        };
        assert_eq!(is_in_maintenance, space_problem.is_some());
    }
}

#[test]
fn an_image_passes_once_the_daemon_speaks_and_arguments_once_the_node_is_ready() {
    use StateCode::{Joined, Ready, Stopped};
    let passed = |is_image, is_member| {
        [None, Some(Stopped), Some(Joined), Some(Ready)]
            .map(|code| has_passed_trial(is_image, is_member, code, true))
    };
    assert_eq!(passed(true, true), [false, false, true, true]);
    assert_eq!(passed(false, true), [false, false, false, true]);
    assert!(passed(false, false)[0] && !has_passed_trial(false, false, None, false));
}

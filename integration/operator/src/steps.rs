//! The statements and faults that the operator draws. No step depends on the state, so any may be left out of a sequence.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const SERVERS: [&str; 2] = ["shop", "blog"];
const NAMES: [&str; 3] = ["a", "b", "c"];
const TIERS: [&str; 2] = ["gold", "silver"];

macro_rules! actions {
    ($($action:ident: $weight:literal, $text:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum OperatorAction {
            $($action,)*
        }

        const ACTIONS: &[(OperatorAction, u32, &str)] = &[$((OperatorAction::$action, $weight, $text),)*];
    };
}

// Each with its weight and its text. Only that of an admin statement begins with a capital.
actions! {
    CreateServer: 1, "CREATE SERVER {server} ADMIN admin PASSWORD 'p{serial}'";
    DropServer: 1, "DROP SERVER {server}";
    StartCopies: 2, "ALTER SERVER {server} SET geo = '{region}'";
    EndCopies: 1, "ALTER SERVER {server} RESET geo";
    SetServerTier: 3, "ALTER SERVER {server} SET tier = '{tier}'";
    ResetServerTier: 1, "ALTER SERVER {server} RESET tier";
    SetServerCpuMax: 1, "ALTER SERVER {server} SET cpu_max = 0.1";
    ResetServerCpuMax: 1, "ALTER SERVER {server} RESET cpu_max";
    SetServerSessions: 2, "ALTER SERVER {server} SET sessions = {sessions}";
    SetServerPassword: 2, "ALTER SERVER {server} PASSWORD 'p{serial}'";
    CreateTier: 4, "CREATE TIER {tier} SET (cpu = 0.{tenths})";
    AlterTier: 1, "ALTER TIER {tier} SET (cpu = 0.{tenths})";
    DropTier: 2, "DROP TIER {tier}";
    Create: 4, "CREATE DATABASE {server}.{name}";
    CreateUncopied: 2, "CREATE DATABASE {server}.{name} SET (geo = 'off')";
    Drop: 5, "DROP DATABASE {server}.{name}";
    DropAndPurge: 1, "DROP DATABASE {server}.{name} PURGE";
    Undrop: 5, "UNDROP DATABASE {server}.{name} AS {other}";
    Purge: 2, "PURGE DATABASE {server}.{name} KEEP BACKUPS";
    SetSessions: 2, "ALTER DATABASE {server}.{name} SET sessions = {sessions}";
    SetTier: 2, "ALTER DATABASE {server}.{name} SET tier = '{tier}'";
    ResetTier: 1, "ALTER DATABASE {server}.{name} RESET tier";
    SetRetention: 1, "ALTER DATABASE {server}.{name} SET archive_keep = '{serial} days'";
    SetUnusableParameter: 1, "ALTER DATABASE {server}.{name} SET huge_pages = 'on'";
    TurnCopiesOff: 1, "ALTER DATABASE {server}.{name} SET geo = 'off'";
    TurnCopiesOn: 1, "ALTER DATABASE {server}.{name} SET geo = 'on'";
    Sleep: 4, "SLEEP DATABASE {server}.{name}";
    Wake: 1, "WAKE DATABASE {server}.{name}";
    Restore: 3, "RESTORE DATABASE {server}.{name} TO {server}.{other}";
    RestoreInPlace: 2, "RESTORE DATABASE {server}.{name} IN PLACE";
    RestoreDropped: 2, "RESTORE DROPPED DATABASE {server}.{name} TO {server}.{other}";
    UndoRestore: 2, "UNDO RESTORE DATABASE {server}.{name}";
    BeginUpgrade: 2, "CREATE IMPORT {server}.{other} FROM '{name}' LIKE {name}";
    FinishUpgrade: 3, "PREPARE CUTOVER {server}.{name} FREEZE 60; FINISH CUTOVER {server}.{name} ATTEMPT {serial}";
    Drill: 4, "DRILL DATABASE {server}.{name} AS {other}";
    Switch: 8, "SWITCHOVER SERVER {server}";
    Force: 3, "FORCE FAILOVER SERVER {server} ACCEPT DATA LOSS";
    Insert: 10, "in {server}.{name}: INSERT INTO t VALUES ({serial})";
    Rename: 4, "as the tenant of {server}: ALTER DATABASE {name} RENAME TO {other}";
    SetOwnPassword: 3, "in {server}.{name}: ALTER ROLE admin PASSWORD 'p{serial}'";
    LoseNode: 1, "a node is lost, and its primaries fail over";
    DelayWal: 3, "news still cross the link, but WAL does not";
    CutLink: 3, "the link is cut";
    LoseRegion: 2, "this region is lost";
    Reconnect: 3, "the link and both regions are back";
    FailStore: 2, "the store fails";
    RepairStore: 3, "the store works again";
    // Only on clusters, from here on.
    BackUp: 1, "BACKUP DATABASE {server}.{name}";
    VerifyBackup: 1, "VERIFY BACKUP {server}.{name}";
    CreateRestorePoint: 1, "CREATE RESTORE POINT 'p{serial}' FOR {server}.{name}";
    CheckDatabase: 1, "CHECK DATABASE {server}.{name}";
    MovePrimary: 1, "SWITCHOVER DATABASE {server}.{name}";
    CreateAsTenant: 2, "as the tenant of {server}: CREATE DATABASE {name}";
    CopyAsTenant: 2, "as the tenant of {server}: CREATE DATABASE {other} TEMPLATE {name}";
    DropAsTenant: 2, "as the tenant of {server}: DROP DATABASE {name} WITH (FORCE)";
    CreateRole: 2, "in {server}.{name}: CREATE ROLE web LOGIN PASSWORD 'w{serial}'";
    SetRolePassword: 3, "in {server}.{name}: ALTER ROLE web LOGIN PASSWORD 'w{serial}'";
    GrantToRole: 2, "in {server}.{name}: GRANT SELECT ON t TO web";
    DropRole: 2, "in {server}.{name}: DROP ROLE web";
    SignUp: 2, "CREATE SERVER {server} ADMIN admin PASSWORD 'p{serial}' DATABASE {name} MAJOR 15 KEY 'k{serial}'";
    Suspend: 2, "ALTER SERVER {server} SET suspended = 'on'; ALTER SERVER {server} RESET suspended";
    Erase: 1, "ERASE SERVER {server}; ERASE BACKUPS OF {server}";
    CreateCopy: 3, "CREATE DATABASE {server}.{other} AS COPY OF {server}.{name}";
    SetExpiry: 1, "ALTER DATABASE {server}.{name} EXPIRES AFTER '1 day'";
    CreateRoleAsOperator: 1, "CREATE ROLE web OF {server} PASSWORD 'w{serial}'";
    AlterRoleAsOperator: 2, "ALTER ROLE web OF {server} PASSWORD 'w{serial}' LOGIN";
    DropRoleAsOperator: 1, "DROP ROLE web OF {server}";
}

/// What the steps run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorTarget {
    Maps,
    Clusters,
}

impl OperatorTarget {
    pub fn actions(self) -> impl Iterator<Item = OperatorAction> {
        ACTIONS.iter().map(|(action, ..)| *action).filter(move |action| match self {
            OperatorTarget::Maps => *action < OperatorAction::BackUp,
            // News and WAL share one link there.
            OperatorTarget::Clusters => *action != OperatorAction::DelayWal,
        })
    }
}

/// Where a step runs, relative to its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepSite {
    Owner,
    Follower,
}

/// An action uses only some of the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorStep {
    pub action: OperatorAction,
    pub site: StepSite,
    pub server: String,
    pub name: String,
    pub other: String,
    pub tier: String,
    /// A tier's `cpu`, in tenths of a processor.
    pub tenths: u32,
    /// Differs between the steps of a sequence, and makes their rows, passwords and limits distinct.
    pub serial: u32,
}

impl OperatorStep {
    pub fn new(action: OperatorAction, server: &str, name: &str) -> OperatorStep {
        OperatorStep {
            action,
            site: StepSite::Owner,
            server: server.to_owned(),
            name: name.to_owned(),
            other: NAMES[2].to_owned(),
            tier: TIERS[0].to_owned(),
            tenths: 1,
            serial: 1,
        }
    }

    /// A limit that leaves room for the sessions of the checks.
    pub fn sessions(&self) -> String {
        self.serial.saturating_add(10).to_string()
    }

    pub fn uses_database(&self) -> bool {
        ACTIONS[self.action as usize].2.contains("{name}")
    }

    /// `None` for an admin statement or a fault.
    pub fn tenant_statement(&self) -> Option<String> {
        Some(self.text("").split_once(": ")?.1.to_owned())
    }

    pub fn text(&self, other_region: &str) -> String {
        let values = [
            ("{server}", self.server.clone()),
            ("{sessions}", self.sessions()),
            ("{name}", self.name.clone()),
            ("{other}", self.other.clone()),
            ("{tier}", self.tier.clone()),
            ("{tenths}", self.tenths.to_string()),
            ("{serial}", self.serial.to_string()),
            ("{region}", other_region.to_owned()),
        ];
        let template = ACTIONS[self.action as usize].2.to_owned();
        values.iter().fold(template, |text, (placeholder, value)| text.replace(placeholder, value))
    }
}

/// The steps before each sequence. East then owns `shop.a`, `shop.b` and `blog.a`, and west follows.
pub fn setup() -> Vec<OperatorStep> {
    use OperatorAction::{Create, CreateServer, StartCopies};
    let [shop, blog] = SERVERS;
    let steps = [
        (CreateServer, shop, ""),
        (Create, shop, "a"),
        (Create, shop, "b"),
        (StartCopies, shop, ""),
        (CreateServer, blog, ""),
        (Create, blog, "a"),
        (StartCopies, blog, ""),
    ];
    let step = |(action, server, name)| OperatorStep { serial: 0, ..OperatorStep::new(action, server, name) };
    steps.map(step).into()
}

/// An example of each statement that is drawn for a tenant.
pub fn tenant_statements() -> Vec<String> {
    let steps = ACTIONS.iter().map(|(action, ..)| OperatorStep::new(*action, SERVERS[0], NAMES[0]));
    steps.filter_map(|step| step.tenant_statement()).collect()
}

/// An example of each admin statement that is drawn.
pub fn admin_statements() -> Vec<String> {
    let of_admin = ACTIONS.iter().filter(|(.., text)| text.starts_with(char::is_uppercase));
    let texts = of_admin.map(|(action, ..)| OperatorStep::new(*action, SERVERS[0], NAMES[0]).text("west"));
    texts.flat_map(|text| Vec::from_iter(text.split("; ").map(str::to_owned))).collect()
}

pub fn draw(seed: u64, count: u32, target: OperatorTarget) -> Vec<OperatorStep> {
    let mut random = StdRng::seed_from_u64(seed);
    // Each sequence leaves some actions out, so that it combines the others more often.
    let kept_share = random.random_range(0.15..0.7);
    let follower_share = random.random_range(0.1..0.5);
    let mut pool = Vec::new();
    for action in target.actions() {
        let (_, weight, _) = ACTIONS[action as usize];
        let is_basic =
            matches!(action, OperatorAction::Insert | OperatorAction::Switch | OperatorAction::Reconnect);
        if is_basic || random.random_bool(kept_share) {
            pool.extend(std::iter::repeat_n(action, weight as usize));
        }
    }
    let mut name = NAMES[0];
    let step = |serial| {
        let action = pool.choose(&mut random).copied().unwrap_or(OperatorAction::Insert);
        let is_for_follower = matches!(action, OperatorAction::Drill | OperatorAction::Force);
        let is_at_follower = random.random_bool(if is_for_follower { 0.9 } else { follower_share });
        // A fault often takes several steps on one database.
        if random.random_bool(0.4) {
            name = NAMES[random.random_range(0..NAMES.len())];
        }
        OperatorStep {
            action,
            site: if is_at_follower { StepSite::Follower } else { StepSite::Owner },
            server: SERVERS[usize::from(random.random_bool(0.15))].to_owned(),
            name: name.to_owned(),
            other: NAMES[random.random_range(0..NAMES.len())].to_owned(),
            tier: TIERS[random.random_range(0..TIERS.len())].to_owned(),
            tenths: random.random_range(1..=2),
            serial,
        }
    };
    (1..=count).map(step).collect()
}

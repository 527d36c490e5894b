//! What a statement needs before it may run.

use quorate_model::{Feature, OperatorRole};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    pub role: OperatorRole,
    /// Whether it gets an audit record. A `SHOW` is recorded as a read, which `SHOW EVENTS` leaves out.
    pub is_audited: bool,
    /// Set for a statement that the previous release could not follow.
    pub feature: Option<Feature>,
}

impl Permission {
    pub const VIEWER: Permission =
        Permission { role: OperatorRole::Viewer, is_audited: false, feature: None };
    pub const OPERATOR: Permission =
        Permission { role: OperatorRole::Operator, is_audited: true, feature: None };
    pub const ADMIN: Permission = Permission { role: OperatorRole::Admin, ..Permission::OPERATOR };
}

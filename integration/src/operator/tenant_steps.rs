//! Carries out the tenants' statements, and records what clients may then expect.

use super::ClusterPair;
use super::admin_steps::password_of;
use super::expected::{ExpectedDatabase, ExpectedSettings};
use super::sessions::{ROLE, StatementReply, StepOutcome, StepResult, TENANT_ADMIN, TenantSession, send};
use super::view::{FullName, full_name};
use crate::regions::RegionSide;
use anyhow::Context;
use quorate_operator::OperatorAction::*;
use quorate_operator::{OperatorCheck, OperatorStep};
use std::time::SystemTime;

impl ClusterPair {
    pub(super) async fn run_as_tenant(&mut self, side: RegionSide, step: &OperatorStep) -> StepResult {
        let name = full_name(&step.server, &step.name);
        let other = full_name(&step.server, &step.other);
        let is_from_outside = matches!(step.action, Rename | CreateAsTenant | CopyAsTenant | DropAsTenant);
        let entered = if is_from_outside { self.database_beside(side, &name) } else { name.clone() };
        let tenant = self.log_in(side, &entered).await?;
        if step.action == Insert {
            return self.insert(&tenant, &name).await;
        }
        let side = tenant.serving;
        let statement = step.tenant_statement().context("no tenant's step")?;
        let sent = send(&tenant.session, &statement).await;
        drop(tenant);
        if !is_from_outside {
            return self.expect_role_change(side, step, sent);
        }
        self.note_warnings(&sent?);
        let region = &mut self.expected[side];
        match step.action {
            Rename => {
                let id = region.served.remove(&name).context("a database that must not exist was renamed")?;
                region.served.insert(other, id);
            }
            DropAsTenant => region.drop_database(&name),
            CopyAsTenant => {
                let template = region.named(&name).context("a database that must not exist was copied")?;
                let copy = ExpectedDatabase { settings: ExpectedSettings::default(), ..template.clone() };
                self.expect_new(side, other, copy).await?;
            }
            _ => self.expect_new(side, name, ExpectedDatabase::default()).await?,
        }
        Ok(())
    }

    /// Another database that the region serves, or else `postgres`.
    fn database_beside(&self, side: RegionSide, name: &FullName) -> FullName {
        let mut others =
            self.expected[side].served.keys().filter(|other| other.0 == name.0 && *other != name);
        others.next().cloned().unwrap_or_else(|| full_name(&name.0, "postgres"))
    }

    pub(super) async fn insert(&mut self, tenant: &TenantSession, name: &FullName) -> StepResult {
        self.last_row += 1;
        let row = self.last_row;
        let side = tenant.serving;
        let region = &mut self.expected[side];
        let Some(database) = region.served.get(name).and_then(|id| region.databases.get_mut(id)) else {
            return Ok(OperatorCheck::OneWriter.fail(format!("{} must not serve {name:?}", side.name()))?);
        };
        database.rows.attempt(row);
        send(&tenant.session, &format!("INSERT INTO t VALUES ({row})")).await?;
        database.rows.acknowledge(row, SystemTime::now());
        Ok(())
    }

    fn expect_role_change(
        &mut self,
        side: RegionSide,
        step: &OperatorStep,
        sent: StepResult<StatementReply>,
    ) -> StepResult {
        let (role, password) = match step.action {
            SetOwnPassword => (TENANT_ADMIN, Some(password_of(step))),
            CreateRole | SetRolePassword => (ROLE, Some(format!("w{}", step.serial))),
            DropRole => (ROLE, None),
            _ => {
                sent?;
                self.expected_database(side, step)?.depends_on_role = true;
                return Ok(());
            }
        };
        let stays_in_database = self.view(side).follows(&step.server);
        if stays_in_database && role == ROLE && sent.is_ok() {
            self.expected_database(side, step)?.has_own_role = true;
        }
        if stays_in_database || matches!(sent, Err(StepOutcome::Refused(_))) {
            self.expected_server(side, step)?.passwords.former.extend(password.map(|stray| (role, stray)));
            return sent.map(|reply| self.note_warnings(&reply));
        }
        let reply = sent?;
        self.note_warnings(&reply);
        if step.action == DropRole && reply.warnings.is_empty() {
            let region = &self.expected[side];
            let mut own = region.served.iter().filter(|(name, _)| name.0 == step.server);
            let dependent = own.find(|(_, id)| {
                let database = &region.databases[*id];
                database.depends_on_role && !database.has_own_role
            });
            OperatorCheck::RoleInUse
                .require(dependent.is_none(), || format!("{dependent:?} depends on it"))?;
        }
        self.expected_server(side, step)?.passwords.set(role, password);
        Ok(())
    }

    fn expected_database(
        &mut self,
        side: RegionSide,
        step: &OperatorStep,
    ) -> anyhow::Result<&mut ExpectedDatabase> {
        let name = full_name(&step.server, &step.name);
        self.expected[side].named(&name).context("a database that must not exist took a statement")
    }
}

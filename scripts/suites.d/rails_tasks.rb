# What `rails db:create`, `db:migrate` and their kin do, each step with a check of its effect.

require "active_record"
require "pg"
require "tmpdir"

Tasks = ActiveRecord::Tasks::DatabaseTasks
NAME = "rails_shop"
MIGRATION = <<~RUBY
  class CreateOrders < ActiveRecord::Migration[6.1]
    def change
      enable_extension "pgcrypto"
      create_table(:customers) { |t| t.string :name, null: false, index: { unique: true } }
      create_table :orders, id: :uuid do |t|
        t.references :customer, foreign_key: true
        t.jsonb :items
        t.timestamps
      end
    end
  end
RUBY

class Customer < ActiveRecord::Base; end

def step(name)
  raise "it had no effect" unless yield
  File.write(ENV.fetch("PASSED"), "#{name}\n", mode: "a")
  puts "#{name}: ok"
rescue StandardError, SystemExit => error
  puts "#{name}: #{error.full_message(highlight: false)}"
  $failed = true
end

def connection
  ActiveRecord::Base.establish_connection(:test)
  ActiveRecord::Base.connection
end

def listed?
  PG.connect(dbname: "postgres") { |pg| pg.exec_params("SELECT FROM pg_database WHERE datname = $1", [NAME]).ntuples == 1 }
end

Dir.mktmpdir do |root|
  ActiveRecord::Base.configurations = {
    "test" => {
      "adapter" => "postgresql", "encoding" => "unicode", "database" => NAME, "host" => ENV.fetch("PGHOST"),
      "port" => ENV.fetch("PGPORT"), "username" => ENV.fetch("PGUSER"), "password" => ENV.fetch("PGPASSWORD")
    }
  }
  config = ActiveRecord::Base.configurations.configs_for(env_name: "test").first
  Tasks.env = "test"
  Tasks.root = Tasks.db_dir = root
  ActiveRecord::Migrator.migrations_paths = Tasks.migrations_paths = [root]
  File.write("#{root}/1_create_orders.rb", MIGRATION)
  structure = "#{root}/structure.sql"

  step("create") { Tasks.create(config); listed? }
  # Rails recognises the error, and only prints a line.
  step("create again") { Tasks.create(config); listed? }
  step("migrate") { connection; Tasks.migrate; connection.table_exists?(:orders) }
  step("write") { Customer.create!(name: "bob"); Customer.count == 1 }
  step("structure dump") { Tasks.structure_dump(config, structure); File.read(structure).include?("public.orders") }
  step("purge") { Tasks.purge(config); connection.tables.empty? }
  step("structure load") { Tasks.structure_load(config, structure); connection.table_exists?(:orders) && Customer.none? }
  step("drop") { listed? && (Tasks.drop(config); !listed?) }
  step("drop again") { Tasks.drop(config); !listed? }
end
exit !$failed
